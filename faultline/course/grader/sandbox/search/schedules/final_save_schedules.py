"""The schedules of lab 4 that try to make the workers exit although the result is not saved.

A random order hardly ever does that, because the first process to save the final counts makes the
job safe. These schedules therefore stall any process that is about to save them:

1. A worker counts the files, and one process, the victim, gets ready to save.
2. Redis crashes unnoticed, so the victim saves a checkpoint without the counts.
3. The processes continue one after another. The victim may mistake what the others have written
   for proof that its save succeeded, and they may take its word for it.
4. Redis crashes again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, permutations, product
from typing import cast

from faultline.course.grader.sandbox.search.actions import Action, Verb
from faultline.course.grader.sandbox.search.schedules.crash_schedules import (
    start_one_worker,
    start_workers,
)
from faultline.course.grader.sandbox.search.schedules.scripts import (
    Rehearse,
    replay,
)
from faultline.course.grader.sandbox.search.worlds.recovery_world import CLIENT, RecoveryWorld
from faultline.course.grader.sandbox.search.worlds.world import CallSite, Plan, World

#: The most steps that a process gets for counting the files, and for ending the job.
MAX_STEPS_TO_COUNT = 60
MAX_STEPS_TO_END = 12
#: How many steps the other processes take between the last commit and the first crash.
HEAD_STARTS = (0, 1, 2, MAX_STEPS_TO_END)
SAVE_COMMANDS = (b"SAVE", b"BGSAVE")

#: The lines of the submission that sent a command, as in `CallSite.where`.
Place = tuple[str, ...]


def crashes_before_final_save(rehearse: Rehearse) -> Iterator[Plan]:
    places = _places_before_save(rehearse)
    for start, workers in ((start_one_worker, ["h1w1"]), (start_workers, ["h1w1", "h1w2"])):
        victims = ("h1w1", CLIENT)
        recounters = ("", workers[-1])
        orders = permutations([CLIENT, *workers])
        for choices in product(victims, HEAD_STARTS, recounters, orders):
            yield _Schedule(start, places, *choices).play


def _places_before_save(rehearse: Rehearse) -> set[Place]:
    """Return the places that send a process's last command before it saves."""
    places = set()
    for name in ("h1w1", CLIENT):
        world = rehearse(partial(_end_job_alone, name))
        for previous, site in pairwise(_call_sites(world, name)):
            if site.command in SAVE_COMMANDS:
                places.add(previous.where)
    return places


def _call_sites(world: World, name: str) -> list[CallSite]:
    """Return a process's commands so far, without those of a thread that takes checkpoints."""
    sites = world.call_sites.values()
    return [site for site in sites if site.process == name and site.is_main_thread]


def _end_job_alone(name: str, world: World) -> None:
    start_one_worker(world)
    _count_files(cast("RecoveryWorld", world), "h1w1")
    replay([Action(name)] * MAX_STEPS_TO_END, world)


def _count_files(world: RecoveryWorld, worker: str) -> None:
    """Run a worker until Redis has the final counts."""
    for _ in range(MAX_STEPS_TO_COUNT):
        if world.has_counted_everything():
            return
        world.act(Action(worker))


@dataclass(frozen=True)
class _Schedule:
    """After the first crash, the worker ``recounter``, if any, goes first and counts the files."""

    start: Plan
    places_before_save: set[Place]
    victim: str
    head_start: int
    recounter: str
    order: Sequence[str]

    def play(self, world: World) -> None:
        world = cast("RecoveryWorld", world)
        self.start(world)
        world.act(Action("h1", Verb.SAVE))
        _count_files(world, "h1w1")
        for name in self.order:
            self._run(world, name, MAX_STEPS_TO_END if name == self.victim else self.head_start)

        world.act(Action("h1", Verb.CRASH))
        world.act(Action(self.victim))

        if self.recounter:
            _count_files(world, self.recounter)
        for name in self.order:
            self._run(world, name, MAX_STEPS_TO_END)
        world.act(Action("h1", Verb.CRASH))

    def _run(self, world: RecoveryWorld, name: str, steps: int) -> None:
        for _ in range(steps):
            if world.is_waiting_for_top() or self._is_about_to_save_result(world, name):
                return
            world.act(Action(name))

    def _is_about_to_save_result(self, world: RecoveryWorld, name: str) -> bool:
        sites = _call_sites(world, name)
        if not sites or sites[-1].where not in self.places_before_save:
            return False
        return world.has_counted_everything()
