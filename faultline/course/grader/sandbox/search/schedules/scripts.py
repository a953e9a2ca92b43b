"""Choose the schedules to try, simplest first.

A script is a comma-separated list of actions and bursts. The burst `h1w1!` runs a process until it
is idle, and `h1w1!23` also loses its requests to h2 and h3.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product

from faultline.course.grader.sandbox.search.actions import Action, Verb
from faultline.course.grader.sandbox.search.worlds.world import CallSite, ChooseVerb, Plan, World

#: A function that carries out a plan without letting the job finish, and returns its world.
Rehearse = Callable[[Plan], World]
#: The most commands in a row from one process.
MAX_BURST = 300
#: How many iterations of a loop get faults.
ITERATIONS = 3
HOSTS = ("h1", "h2", "h3")


@dataclass(frozen=True)
class Situation:
    """A script that gives ``process`` some work, and the scripts that may interrupt that work.

    In an interruption, P stands for the process.
    """

    script: str
    process: str
    interruptions: tuple[str, ...]


ONE_FILE = "h1:add:a"
#: In the last of these scripts, the files differ only in their host or their directory.
FAULT_FREE = (ONE_FILE, "h1:add:a,h1:add:b,h2:add:c", "h1:add:a,h2:add:a,h1:add:twin")

KILL = "P:kill"
_LOSSES_AND_KILL = ("P:request", "P:reply", KILL)
#: A rival that starts after a wait takes over the work.
_TAKEOVER = "h1:wait,h1w2!"
_REMOTE_ROLLBACK = "h2:save,P!,h2:restore"
_LOCAL_ROLLBACK = "h1:save,P!,h1:restore"
_DURING_WRITE = (
    *_LOSSES_AND_KILL,
    _TAKEOVER,
    "P:request,P:request,P:request",
    "h2r!",
    _REMOTE_ROLLBACK,
    _LOCAL_ROLLBACK,
)
_DURING_REPAIR = (
    *_LOSSES_AND_KILL,
    "h2r!",
    "h1:wait,h2r!",
    "h2:add:d,h2w2!",
    "h2:add:d,h2w2!13",
    "h1:add:d,h1w2!23",
)


def _repairs(interruptions: tuple[str, ...]) -> list[Situation]:
    each_has_one_file = "h1:add:a,h1w1!23,h2:add:b,h2w1!13,h3:add:c,h3w1!12"
    one_missed_a_file = "h1:add:a,h1w1!,h1:add:b,h1w1!2"
    return [
        Situation(each_has_one_file, "h1r", interruptions),
        Situation(one_missed_a_file, "h3r", interruptions),
    ]


#: The situations in which each test tries single faults.
LAB_2_SEARCH = [Situation("", "h1w1", (*_LOSSES_AND_KILL, _TAKEOVER))]
LAB_5_SEARCH = [
    Situation(ONE_FILE, "h1w1", _DURING_WRITE),
    *_repairs((*_DURING_REPAIR, _REMOTE_ROLLBACK)),
]
LAB_5_KILLED = [Situation(ONE_FILE, "h1w1", (KILL,)), Situation("h1:add:big", "h1w1", (KILL,))]
LAB_5_REPAIRS = _repairs(_DURING_REPAIR)


def replay(actions: Iterable[Action], world: World) -> None:
    for action in actions:
        world.act(action)


def play(script: str, world: World) -> None:
    for part in filter(None, script.split(",")):
        name, is_burst, lost_host_numbers = part.partition("!")
        if is_burst:
            unreachable = [f"h{number}" for number in lost_host_numbers]
            burst(world, name, partial(_lose_requests_to, unreachable))
        else:
            world.act(Action.parse(part))


def without_loss(_host: str) -> Verb:
    return Verb.SEND


def _lose_requests_to(unreachable: Sequence[str], host: str) -> Verb:
    return Verb.LOSE_REQUEST if host in unreachable else Verb.SEND


def burst(
    world: World, name: str, choose_verb: ChooseVerb, limit: int = MAX_BURST, thread: int = 0
) -> None:
    """Run a process until it is idle, or has sent ``limit`` commands."""
    for _ in range(limit):
        if not world.step(name, choose_verb, thread) or not world.is_busy(name):
            return


def interrupt(actions: Sequence[Action], script: str, world: World) -> None:
    """Carry out the actions that lead up to a fault, and then the script that injects it."""
    replay(actions, world)
    play(script, world)


def single_faults(situations: Iterable[Situation], rehearse: Rehearse) -> Iterator[Plan]:
    """Yield a plan for each fault at each step, which ``rehearse`` finds by running without one."""
    for situation in situations:
        first_step = len(rehearse(partial(play, situation.script)).actions)
        world = rehearse(partial(play, f"{situation.script},{situation.process}!"))

        for step in _early_iterations(world, first_step):
            for number, interruption in enumerate(situation.interruptions):
                fault = interruption.replace("P", situation.process)
                last_repair_host = HOSTS[(step + number) % len(HOSTS)]
                yield partial(interrupt, world.actions[:step], f"{fault},{last_repair_host}:last")


def two_stalls(script: str, rehearse: Rehearse) -> Iterator[Plan]:
    """Stall a worker at each step, and resume it at each step of the rival that takes over.

    ``script`` gives the workers on h1 some work. These schedules show whether two attempts at the
    same file get in each other's way.
    """
    first_step = len(rehearse(partial(play, script)).actions)
    alone = rehearse(partial(play, f"{script},h1w1!"))

    for stall in _early_iterations(alone, first_step + 1):
        contested = rehearse(partial(interrupt, alone.actions[:stall], _TAKEOVER))
        after_rivals_first_step = stall + 2  # the action at ``stall`` is the wait
        for resumption in _early_iterations(contested, after_rivals_first_step):
            yield partial(interrupt, contested.actions[:resumption], "h1w1!")


def _early_iterations(world: World, first_step: int) -> Iterator[int]:
    """Yield the indexes of a world's actions, except for the later iterations of each loop."""
    visits: Counter[CallSite | None] = Counter()
    for step in range(first_step, len(world.actions)):
        call_site = world.call_sites.get(step)
        visits[call_site] += 1
        if visits[call_site] <= ITERATIONS:
            yield step


def first_and_last_iterations(world: World, first_step: int) -> list[int]:
    """Return the steps that sent a command, but only the first two and the last of each loop."""
    loops: defaultdict[CallSite, list[int]] = defaultdict(list)
    for step, call_site in world.call_sites.items():
        if step >= first_step:
            loops[call_site].append(step)

    steps = {step for loop in loops.values() for step in (*loop[:2], loop[-1])}
    return sorted(steps)


def two_partitions() -> Iterator[Plan]:
    """Count two files on any side of a partition, with a repair or a rollback in between.

    Then do the same with two files that have equal counts, which a repair may take for one.
    """
    sides = ("h1:add:{},h1w1!", "h1:add:{},h1w1!23", "h2:add:{},h2w1!", "h2:add:{},h2w1!13")
    repairs = ("", "h3r!")
    rollbacks = ("", "h1:restore")
    for first, repair, rollback, second in product(sides, repairs, rollbacks, sides):
        parts = ["h1:save", first.format("a"), repair, rollback, second.format("b")]
        yield partial(play, ",".join(parts))

    # A server without any file is easy to recognize, so they all get one first.
    on_every_server = "h3:add:b,h3w1!"
    for first, second in product(sides, repeat=2):
        yield partial(play, f"{on_every_server},{first.format('a')},{second.format('twin')}")
