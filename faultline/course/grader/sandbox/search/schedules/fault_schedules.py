"""The schedules of labs 2 and 5 that inject a given fault at each step, or several times."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import product

from faultline.course.grader.sandbox.search.actions import Action, Verb
from faultline.course.grader.sandbox.search.schedules.scripts import (
    LONGEST_WAIT,
    TAKEOVER,
    Rehearse,
    early_iterations,
    interrupt,
    play,
    replay,
)
from faultline.course.grader.sandbox.search.worlds.world import Plan, World

HOSTS = ("h1", "h2", "h3")
#: How often a fault is repeated, in order to exceed a limit on retries or deliveries.
REPEATED_KILLS = 20
REPEATED_LOSSES = 40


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
CUT_OFF = "P!23"
STALL = f"{TAKEOVER},P!"
_LOSSES_AND_KILL = ("P:request", "P:reply", KILL)
#: By the time that the stalled worker resumes, the record of its rival's work may have expired.
_LATE_RETURN = f"{TAKEOVER},{LONGEST_WAIT},h1w2!,P!"
_REMOTE_ROLLBACK = "h2:save,P!,h2:restore"
_LOCAL_ROLLBACK = "h1:save,P!,h1:restore"
_DURING_WRITE = (
    *_LOSSES_AND_KILL,
    TAKEOVER,
    "P:request,P:request,P:request",
    "h2r!",
    _REMOTE_ROLLBACK,
    _LOCAL_ROLLBACK,
    _LATE_RETURN,
    f"{KILL},{LONGEST_WAIT}",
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
LAB_2_SEARCH = [Situation("", "h1w1", (*_LOSSES_AND_KILL, TAKEOVER, _LATE_RETURN))]
LAB_5_SEARCH = [
    Situation(ONE_FILE, "h1w1", _DURING_WRITE),
    *_repairs((*_DURING_REPAIR, _REMOTE_ROLLBACK)),
]
LAB_5_KILLED = [Situation(ONE_FILE, "h1w1", (KILL,)), Situation("h1:add:big", "h1w1", (KILL,))]
LAB_5_REPAIRS = _repairs(_DURING_REPAIR)


def single_faults(situations: Iterable[Situation], rehearse: Rehearse) -> Iterator[Plan]:
    """Yield a plan for each fault at each step, which ``rehearse`` finds by running without one."""
    for situation in situations:
        first_step = len(rehearse(partial(play, situation.script)).actions)
        world = rehearse(partial(play, f"{situation.script},{situation.process}!"))

        for step in early_iterations(world, first_step):
            for number, interruption in enumerate(situation.interruptions):
                fault = interruption.replace("P", situation.process)
                last_repair_host = HOSTS[(step + number) % len(HOSTS)]
                yield partial(interrupt, world.actions[:step], f"{fault},{last_repair_host}:last")


def repeated_faults(script: str, rehearse: Rehearse) -> Iterator[Plan]:
    """Keep killing the worker that has a file, or losing a command whenever it is retried.

    ``script`` gives the workers on h1 some work. A worker may stop trying, but these schedules fail
    if it then drops the file.
    """
    kills = ["h1w1?,h1w1:replace,h1:wait"] * REPEATED_KILLS
    yield partial(play, ",".join([script, *kills]))

    first_step = len(rehearse(partial(play, script)).actions)
    world = rehearse(partial(play, f"{script},h1w1!"))
    losses = [Action("h1w1", Verb.LOSE_REQUEST)] * REPEATED_LOSSES
    for step in early_iterations(world, first_step):
        cut_off = rehearse(partial(replay, world.actions[:step] + losses))
        yield partial(replay, cut_off.actions[: _end_of_retries(cut_off, step)])


def _end_of_retries(world: World, first_try: int) -> int:
    """Return the first step after ``first_try`` that sends another kind of command."""
    commands = {step: site.command for step, site in world.call_sites.items() if step >= first_try}
    for step, command in commands.items():
        if command != commands.get(first_try):
            return step
    return len(world.actions)


def two_partitions() -> Iterator[Plan]:
    """Count two files on any side of a partition, with a repair or a rollback in between.

    Then do the same with two files that have equal counts, which a repair may take for one, and
    with two files between which so much time passes that keys expire.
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

    for first, second in product(sides, repeat=2):
        parts = [on_every_server, first.format("a"), LONGEST_WAIT, second.format("c")]
        yield partial(play, ",".join(parts))
