"""Draw a schedule in which files are counted and repairs run, stop halfway and continue later.

Each schedule has its own few kinds of fault (swarm testing), and aims most of them at one host.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from enum import Enum, auto
from functools import partial

from faultline.course.grader.sandbox.search.actions import Action, Verb, driver_name
from faultline.course.grader.sandbox.search.schedules.scripts import burst
from faultline.course.grader.sandbox.search.worlds.world import World


class Move(Enum):
    COUNT = auto()
    REPAIR = auto()
    TAKE_OVER = auto()
    RESUME = auto()
    KILL = auto()
    ROLL_BACK = auto()


#: The moves that every schedule of a lab may make. It starts with the first.
LAB_2_MOVES = (Move.TAKE_OVER,)
LAB_5_MOVES = (Move.COUNT, Move.COUNT, Move.REPAIR)
OPTIONAL_MOVES = (Move.KILL, Move.TAKE_OVER, Move.ROLL_BACK, Move.REPAIR)
OPTIONAL_MOVE_CHANCE = 0.4
MIN_MOVES = 3
MAX_MOVES = 12

#: The average chances that a burst meets a partition, that a message is lost, and that a burst
#: stops halfway.
PARTITION_CHANCE = 0.35
LOSS_CHANCE = 0.1
PAUSE_CHANCE = 0.3
#: The chances that a partition cuts a process off from its own server, and from another one.
LOCAL_CUT_CHANCE = 0.2
REMOTE_CUT_CHANCE = 0.7
#: The chance of a new checkpoint before each move.
CHECKPOINT_CHANCE = 0.1

SMALL_FILES = "abcd"
FILES_PER_MOVE = (1, 1, 1, 2)
#: The most commands in a burst that stops halfway, and in one that does not.
SHORT_BURSTS = (4, 8, 16, 32)
LONG_BURST = 100
THREADS = 3


def at_random(seed: str, basic_moves: Sequence[Move], world: World) -> None:
    _RandomSchedule(seed, basic_moves, world).play()


class _RandomSchedule:
    def __init__(self, seed: str, basic_moves: Sequence[Move], world: World) -> None:
        self._world = world
        self._hosts = list(world.servers)
        self._random = random.Random(seed)  # noqa: S311
        self._victim = self._random.choice(self._hosts)

        self._partition_chance = self._vary(PARTITION_CHANCE)
        self._loss_chance = self._vary(LOSS_CHANCE)
        self._pause_chance = self._vary(PAUSE_CHANCE)
        extra_moves = [move for move in OPTIONAL_MOVES if self._happens(OPTIONAL_MOVE_CHANCE)]
        self._moves = [*basic_moves, *extra_moves]

    def _vary(self, chance: float) -> float:
        return self._random.choice((0, chance, 2 * chance))

    def _happens(self, chance: float) -> bool:
        return self._random.random() < chance

    def play(self) -> None:
        world = self._world
        world.act(Action(self._random.choice(self._hosts), Verb.REPAIR_LAST))

        for number in range(self._random.randint(MIN_MOVES, MAX_MOVES)):
            is_first = number == 0
            if Move.ROLL_BACK in self._moves and (is_first or self._happens(CHECKPOINT_CHANCE)):
                world.act(Action(self._victim, Verb.SAVE))

            busy = [name for name in world.processes if world.is_busy(name)]
            moves = self._moves + [Move.RESUME] * len(busy)
            move = moves[0] if is_first else self._random.choice(moves)
            self._make(move, busy)

    def _make(self, move: Move, busy: list[str]) -> None:
        host = self._random.choice([self._victim, self._victim, *self._hosts])
        if move is Move.ROLL_BACK:
            self._world.act(Action(self._victim, Verb.RESTORE))
        elif move is not Move.KILL:
            self._prepare_work(move, host)
            self._run(self._choose_process(move, host, busy), host)
        elif busy:
            self._world.act(Action(self._random.choice(busy), Verb.KILL))

    def _prepare_work(self, move: Move, host: str) -> None:
        if move is Move.COUNT:
            new_files = self._random.choice(FILES_PER_MOVE)
            unused_files = SMALL_FILES[len(self._world.files) :]
            for file in unused_files[:new_files]:
                self._world.act(Action(host, Verb.ADD, file=file))
        elif move is Move.TAKE_OVER:
            self._world.act(Action(host, Verb.WAIT))

    def _choose_process(self, move: Move, host: str, busy: list[str]) -> str:
        if move is Move.REPAIR:
            names = [driver_name(host)]
        elif move is Move.RESUME:
            names = busy
        else:
            names = [name for name, worker in self._world.workers.items() if worker.host == host]
        return self._random.choice(names)

    def _run(self, name: str, host: str) -> None:
        unreachable = self._choose_unreachable(host)
        limit = LONG_BURST
        if self._happens(self._pause_chance):
            limit = self._random.randint(1, self._random.choice(SHORT_BURSTS))

        thread = self._random.randrange(THREADS)
        burst(self._world, name, partial(self._choose_verb, unreachable), limit, thread)

    def _choose_unreachable(self, local_host: str) -> list[str]:
        if not self._happens(self._partition_chance):
            return []
        return [
            host
            for host in self._hosts
            if self._happens(LOCAL_CUT_CHANCE if host == local_host else REMOTE_CUT_CHANCE)
        ]

    def _choose_verb(self, unreachable: list[str], host: str) -> Verb:
        verb = Verb.SEND
        if self._happens(self._loss_chance):
            verb = self._random.choice((Verb.LOSE_REQUEST, Verb.LOSE_REPLY))
        return Verb.LOSE_REQUEST if host in unreachable else verb
