"""Choose the schedules to try, simplest first, and shrink one that fails.

A plan is a function that takes actions in a `World`. A script is a list of actions in which `h1w1!`
runs a process until it is idle, and `h1w1!23` also loses its requests to h2 and h3.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby, product

from faultline.course.grader.sandbox.search.world import World

Plan = Callable[[World], None]
#: The most commands in a row from one process, and the most iterations of a loop that get faults.
BURST, ITERATIONS = 300, 3
#: In the last of these scripts, the files differ only in their host or their directory.
FAULT_FREE = ("h1:add:a", "h1:add:a,h1:add:b,h2:add:c", "h1:add:a,h2:add:a,h1:add:twin")
#: The situations in which single faults are tried, as (script, the process that gets the faults).
WRITES = [("h1:add:a", "h1w1")]
REPAIRS = [
    ("h1:add:a,h1w1!23,h2:add:b,h2w1!13,h3:add:c,h3w1!12", "h1r"),
    ("h1:add:a,h1w1!,h1:add:b,h1w1!2", "h3r"),
]
#: The scripts that may interrupt process P. A rival that starts after a wait takes over its work.
ANY = ("P:request", "P:reply", "P:kill")
ROLLBACKS = ("h2:save,P!,h2:restore", "h1:save,P!,h1:restore")
IN_WRITE = (*ANY, "h1:wait,h1w2!", "P:request,P:request,P:request", "h2r!", *ROLLBACKS)
IN_REPAIR = (*ANY, "h2r!", "h1:wait,h2r!", "h2:add:d,h2w2!", "h2:add:d,h2w2!13", "h1:add:d,h1w2!23")
#: Each test's situations and faults, by its name and lab.
SINGLE: dict[tuple[str, int], list[tuple[list[tuple[str, str]], tuple[str, ...]]]] = {
    ("search", 5): [(WRITES, IN_WRITE), (REPAIRS, (*IN_REPAIR, ROLLBACKS[0]))],
    ("search", 2): [([("", "h1w1")], IN_WRITE[:4])],
    ("killed", 5): [([*WRITES, ("h1:add:big", "h1w1")], ("P:kill",))],
    ("repairs", 5): [(REPAIRS, IN_REPAIR)],
}


def play(script: str, world: World) -> None:
    for action in filter(None, script.split(",")):
        name, is_burst, lost = action.partition("!")
        if is_burst:
            _burst(world, name, BURST, lambda host: "request" * (host[1] in lost))  # noqa: B023
        else:
            world.act(action)


def _burst(
    world: World, name: str, limit: int, fault: Callable[[str], str], thread: int = 0
) -> None:
    """Run a process until it is idle. ``fault`` chooses the fate of a command for a given host."""
    for _ in range(limit):
        if not world.step(name, fault, thread) or not world.is_busy(name):
            return


def single_faults(test: str, lab: int, rehearse: Callable[[Plan], World]) -> Iterator[Plan]:
    """Yield a plan for each fault at each step, which ``rehearse`` finds by running without one."""
    for situations, faults in SINGLE[test, lab]:
        for script, name in situations:
            start = len(rehearse(partial(play, script)).actions)
            world = rehearse(partial(play, f"{script},{name}!"))
            seen: Counter[object] = Counter()
            for at in range(start, len(world.actions)):
                seen[place := world.places.get(at)] += 1
                for number, fault in enumerate(faults if seen[place] <= ITERATIONS else ()):
                    steps = [*world.actions[:at], fault.replace("P", name)]
                    yield partial(play, f"{','.join(steps)},h{(at + number) % 3 + 1}:last")


def two_rounds() -> Iterator[Plan]:
    """Count two files on any side of a partition, with a repair or a rollback in between."""
    sides = ("h1:add:{},h1w1!", "h1:add:{},h1w1!23", "h2:add:{},h2w1!", "h2:add:{},h2w1!13")
    for first, *between, second in product(sides, ("", "h3r!"), ("", "h1:restore"), sides):
        yield partial(play, ",".join(["h1:save", first.format("a"), *between, second.format("b")]))


def at_random(seed: str, world: World) -> None:
    """Count files and run repairs, which may stop halfway and continue later.

    Each schedule has its own few kinds of fault (swarm testing), and aims most of them at one host.
    """
    rng = random.Random(seed)  # noqa: S311
    victim = rng.choice(hosts := [*world.servers])
    cuts, losses, pauses = (rng.choice((0, rate, 2 * rate)) for rate in (0.35, 0.1, 0.3))
    moves = ["count", "count", "repair"] if world.setup.lab == 5 else ["takeover"]
    moves += [move for move in ("kill", "takeover", "restore", "repair") if rng.random() < 0.4]
    world.act(f"{rng.choice(hosts)}:last")
    for turn in range(rng.randint(3, 12)):
        if "restore" in moves and (not turn or rng.random() < 0.1):
            world.act(f"{victim}:save")
        busy = [name for name in world.processes if world.is_busy(name)]
        move = rng.choice(moves + ["resume"] * len(busy)) if turn else moves[0]
        host = rng.choice([victim, victim, *hosts])
        if move in ("restore", "kill"):
            world.act(f"{rng.choice(busy)}:kill" if busy and move == "kill" else f"{victim}:{move}")
            continue
        for file in "abcd"[len(world.files) :][: rng.choice((1, 1, 1, 2)) * (move == "count")]:
            world.act(f"{host}:add:{file}")
        if move == "takeover":
            world.act(f"{host}:wait")
        workers = [name for name in world.workers if name.startswith(host)]
        name = rng.choice({"repair": [f"{host}r"], "resume": busy}.get(move, workers))
        is_cut = rng.random() < cuts
        lost = [one for one in hosts if is_cut and rng.random() < (0.2 if one == host else 0.7)]

        def fault(server: str, lost: list[str] = lost) -> str:
            chosen = rng.choice(("request", "reply")) if rng.random() < losses else ""
            return "request" if server in lost else chosen

        limit = rng.randint(1, rng.choice((4, 8, 16, 32))) if rng.random() < pauses else BURST // 3
        _burst(world, name, limit, fault, rng.randrange(3))


def shrink(actions: list[str], fails: Callable[[list[str]], list[str] | None]) -> list[str]:
    """Simplify a failing schedule until no action can be removed.

    ``fails`` returns the actions that were possible if a schedule still fails, and otherwise None.
    """
    tried = {tuple(actions)}
    while True:
        for candidate in _simplifications(actions):
            if tuple(candidate) not in tried:
                tried.add(tuple(candidate))
                if (shorter := fails(candidate)) is not None:
                    actions = shorter
                    break
        else:
            return actions


def _simplifications(actions: list[str]) -> Iterator[list[str]]:
    """Remove runs of one subject's actions, then ever smaller parts of them, and then faults."""
    runs = [[*run] for _, run in groupby(actions, lambda action: action.partition(":")[0])]
    for size in (4, 2, 1):
        for at in reversed(range(len(runs))):
            yield [action for run in runs[:at] + runs[at + size :] for action in run]
    for size in (16, 4, 2, 1):
        for at in reversed(range(0, len(actions), max(1, size // 2))):
            yield actions[:at] + actions[at + size :]
    for at, action in enumerate(actions):
        if action[2] != ":":
            yield [*actions[:at], action.partition(":")[0], *actions[at + 1 :]]
