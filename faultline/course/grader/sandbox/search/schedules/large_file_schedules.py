"""Interrupt a worker or a repair while it stores the largest file that the labs allow.

Such a schedule is expensive, above all if the submission sends a command for each word. The faults
therefore go only where the size can make a difference.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from faultline.course.grader.sandbox.search.schedules.scripts import (
    MAX_BURST,
    Rehearse,
    burst,
    first_and_last_iterations,
    interrupt,
    lose_requests_to,
    play,
    without_loss,
)
from faultline.course.grader.sandbox.search.worlds.world import Plan, World
from faultline.course.lab_contract import MAX_DISTINCT_WORDS

ADD_LARGEST_FILE = "h1:add:huge"
WORKER = "h1w1"
REPAIR = "h1r"
#: Enough steps to get past a loop with one command for each word.
MAX_STEPS = MAX_DISTINCT_WORDS + MAX_BURST
#: A worker that needs more steps than this is only interrupted halfway through, and at the end.
MANY_STEPS = 1000


def faults_in_largest_file(
    interruptions: Sequence[str],
    rehearse: Rehearse,
    prepare: Plan | None = None,
    process: str = WORKER,
) -> Iterator[Plan]:
    """Yield the plans. ``prepare`` runs between adding the file and starting ``process``.

    Each interruption is a script in which P stands for that process.
    """
    world = rehearse(partial(_store_largest_file, prepare, process))
    for step in _steps_to_interrupt(world, process):
        for interruption in interruptions:
            yield partial(interrupt, world.actions[:step], interruption.replace("P", process))


def count_in_isolation(world: World) -> None:
    """Count the file while h1 is cut off, so that a repair has to copy it."""
    burst(world, WORKER, partial(lose_requests_to, ["h2", "h3"]), MAX_STEPS)


def _store_largest_file(prepare: Plan | None, process: str, world: World) -> None:
    play(ADD_LARGEST_FILE, world)
    if prepare:
        prepare(world)
    burst(world, process, without_loss, MAX_STEPS)


def _steps_to_interrupt(world: World, process: str) -> list[int]:
    """Return the steps before which to inject a fault, from the first batch of words onwards."""
    process_steps = [step for step, site in world.call_sites.items() if site.process == process]
    # The words cannot be recognized if the submission compresses them.
    batches = [step for step in process_steps if world.call_sites[step].has_filler] or process_steps
    if not batches:
        return [len(world.actions)]

    halfway = batches[len(batches) // 2]
    after_last_batch = batches[-1] + 1
    if len(world.actions) >= MAX_STEPS:  # the rehearsal itself stopped in the middle of the file
        return [after_last_batch]
    if len(process_steps) > MANY_STEPS:
        return [halfway, after_last_batch]

    # The commands that came before the first batch are only used to look for work.
    polling = {world.call_sites[step] for step in process_steps if step < batches[0]}
    steps = first_and_last_iterations(world, batches[0])
    commit_steps = [step for step in steps if world.call_sites[step] not in polling]
    return sorted({*commit_steps, halfway, after_last_batch})
