"""The schedules of labs 2 and 5 in which two workers can get in each other's way."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import product

from faultline.course.grader.sandbox.search.actions import Action
from faultline.course.grader.sandbox.search.schedules.scripts import (
    TAKEOVER,
    Rehearse,
    early_iterations,
    interrupt,
    play,
)
from faultline.course.grader.sandbox.search.worlds.world import Plan, World

_RIVALS_STEP = Action("h1w2")
#: What can happen while h1w2 is working on the file of h1w1, which has stalled.
RESUME = "h1w1!"
RESUME_OR_FAIL = (
    RESUME,
    "h1w1,h1w2!",
    "h1w1!,h1w2:kill",
    "h1w1:kill,h1w2:kill",
    "h1w1:kill,h1w2:reply",
    "h1:wait,h1w3!",
)

#: A third worker abandons the other file, so that h1w1 has something to claim when it resumes.
TAKEOVER_WITH_WORK_LEFT = f"h1w3?,h1w3:kill,{TAKEOVER}"
RESUME_AND_CLAIM = ("h1w1?,h1w2!", "h1w1?,h1w2!,h1w1:kill")

#: The moves of a random race, in which P stands for any worker. Common moves are listed repeatedly.
_STEPS = ("P", "P", "P,P", "P,P,P", "P,P,P,P", "P?", "P?", "P?", "P!")
_FAULTS = ("P:reply", "P:request", "P:replace")
_MOVES = (*_STEPS, *_STEPS, *_FAULTS, *["h1:wait"] * 4)
MAX_MOVES = 20
#: Enough moves for both files to be abandoned and then taken over.
SURVIVOR_MOVES = 5

#: Enough commands for a worker to look for a file, and do any housekeeping that goes with that.
_POLL = ",".join(["h1w1"] * 12)
#: The most commands between the end of a wait, which makes housekeeping due, and a rival's claim.
MAX_STEPS_AFTER_WAIT = 4
#: If h1w3 has not started yet, it can only be killed after its first step.
_KILL_RIVALS = "h1w2:kill,h1w3:kill,h1w3,h1w3:kill"


def two_stalls(
    script: str, endings: Sequence[str], rehearse: Rehearse, takeover: str = TAKEOVER
) -> Iterator[Plan]:
    """Stall a worker at each step, and play each ending at each step of the rival that takes over.

    ``script`` gives the workers on h1 some work. These schedules show whether two attempts at the
    same file interfere.
    """
    first_step = len(rehearse(partial(play, script)).actions)
    alone = rehearse(partial(play, f"{script},h1w1!"))

    for stall in early_iterations(alone, first_step + 1):
        contested = rehearse(partial(interrupt, alone.actions[:stall], takeover))
        if _RIVALS_STEP not in contested.actions:
            continue
        after_rivals_first_step = contested.actions.index(_RIVALS_STEP) + 1
        for step, ending in product(early_iterations(contested, after_rivals_first_step), endings):
            yield partial(interrupt, contested.actions[:step], ending)


def lone_survivor() -> Iterator[Plan]:
    """Have rivals claim files and die in every order, and then leave h1w1 to finish the job.

    No new worker can then cover up for something that h1w1 remembers, such as a cursor.
    """
    moves = ("h1w1?", "h1w2?,h1w2:replace", "h1:wait")
    for sequence in product(moves, repeat=SURVIVOR_MOVES):
        yield partial(play, ",".join([*sequence, _KILL_RIVALS]))


def random_race(seed: str, world: World) -> None:
    """Switch between workers every few commands, whether they are busy or idle."""
    choices = random.Random(seed)  # noqa: S311
    for _ in range(choices.randint(1, MAX_MOVES)):
        worker = choices.choice(list(world.workers))
        play(choices.choice(_MOVES).replace("P", worker), world)


def claims_while_polling(rehearse: Rehearse) -> Iterator[Plan]:
    """Let a rival claim the last file at each step of a worker that is looking for work in lab 2.

    The worker then acts on what it saw earlier. It may remove the rival as an idle consumer, trim
    the stream or exit. That may only do harm if the rival dies, so both cases are tried.
    """
    last_file_is_unread = rehearse(partial(play, "h1w2?,h1w2?")).actions[:-1]
    last_file_is_abandoned = rehearse(partial(play, "h1w3?,h1w2!")).actions

    for start in (last_file_is_unread, last_file_is_abandoned):
        world = rehearse(partial(interrupt, start, _POLL))
        for step in early_iterations(world, len(start)):
            for steps_after_wait in range(MAX_STEPS_AFTER_WAIT + 1):
                look = ["h1w1"] * steps_after_wait
                race = ",".join(["h1:wait", *look, "h1w2?", _POLL])
                yield partial(interrupt, world.actions[:step], race)
                yield partial(interrupt, world.actions[:step], f"{race},{_KILL_RIVALS}")
