"""Which world each test searches, and which schedules it tries there."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from faultline.course.grader.sandbox.lab_tests import RECOVERY, SEARCH
from faultline.course.grader.sandbox.sandbox_messages import Task
from faultline.course.grader.sandbox.search.schedules import crash_schedules, scripts
from faultline.course.grader.sandbox.search.schedules.large_file_schedules import (
    faults_in_largest_file,
)
from faultline.course.grader.sandbox.search.schedules.random_schedules import (
    LAB_2_MOVES,
    LAB_5_MOVES,
    Move,
    at_random,
)
from faultline.course.grader.sandbox.search.schedules.scripts import Rehearse, Situation, play
from faultline.course.grader.sandbox.search.worlds.recovery_world import RecoveryWorld
from faultline.course.grader.sandbox.search.worlds.replicated_world import ReplicatedWorld
from faultline.course.grader.sandbox.search.worlds.single_server_world import SingleServerWorld
from faultline.course.grader.sandbox.search.worlds.world import Plan, World
from faultline.course.lab_contract import MAX_DISTINCT_WORDS


@dataclass(frozen=True)
class Stage:
    """Plans of one kind. The ``description`` completes "Tried 20 schedules ...".

    The lanes share their input files, so a stage that rewrites one ``runs_alone``, at the end.
    """

    description: str
    plans: Iterable[Plan]
    runs_alone: bool = False


@dataclass(frozen=True)
class Strategy:
    """How a test searches. The first plan of its first stage must be the simplest one."""

    world_type: type[World]
    stages: Callable[[Task, Rehearse], Iterator[Stage]]


def _without_faults(*texts: str) -> Stage:
    return Stage("without faults", [partial(play, script) for script in texts])


def _single_faults(situations: list[Situation], rehearse: Rehearse) -> Stage:
    return Stage("with a single fault at each step", scripts.single_faults(situations, rehearse))


def _two_stalls(script: str, rehearse: Rehearse) -> Stage:
    return Stage("with two workers on one file", scripts.two_stalls(script, rehearse))


def _at_random(task: Task, moves: tuple[Move, ...]) -> Stage:
    seeds = (f"{task.seed} {number}" for number in range(task.schedules))
    plans = (partial(at_random, seed, moves) for seed in seeds)
    return Stage(f"at random (seed {task.seed})", plans)


def _largest_file(plans: Iterable[Plan]) -> Stage:
    return Stage(f"on a file of {MAX_DISTINCT_WORDS:,} distinct words", plans, runs_alone=True)


def _lab_2_search(task: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults("")
    yield _single_faults(scripts.LAB_2_SEARCH, rehearse)
    yield _two_stalls("", rehearse)
    yield _at_random(task, LAB_2_MOVES)
    yield _largest_file(faults_in_largest_file([scripts.KILL], rehearse))


def _recovery(task: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults("")
    yield Stage("with a crash at each step", crash_schedules.single_crashes(rehearse))

    seeds = (f"{task.seed} {number}" for number in range(crash_schedules.RANDOM_SCHEDULES))
    plans = (partial(crash_schedules.several_crashes, seed) for seed in seeds)
    yield Stage(f"with several crashes (seed {task.seed})", plans)
    yield Stage("with an outage after every file", [crash_schedules.repeated_outages])

    crashes = [crash_schedules.LOSE_ONE_COMMAND, crash_schedules.LOSE_REPLY]
    yield _largest_file(faults_in_largest_file(crashes, rehearse, crash_schedules.start_one_worker))


def _lab_5_search(task: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults(*scripts.FAULT_FREE)
    yield _single_faults(scripts.LAB_5_SEARCH, rehearse)
    yield Stage("with two partitions", scripts.two_partitions())
    yield _two_stalls(scripts.ONE_FILE, rehearse)
    yield _at_random(task, LAB_5_MOVES)


def _killed(_: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults(scripts.ONE_FILE)
    yield _single_faults(scripts.LAB_5_KILLED, rehearse)
    yield _largest_file(faults_in_largest_file([scripts.KILL], rehearse))


def _repairs(_: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults(scripts.ONE_FILE)
    yield _single_faults(scripts.LAB_5_REPAIRS, rehearse)


#: The strategy for each test, by the test's name and the lab of the solution. Solutions to labs 1
#: to 4 all count as lab 2.
_STRATEGIES = {
    (SEARCH, 2): Strategy(SingleServerWorld, _lab_2_search),
    (RECOVERY, 2): Strategy(RecoveryWorld, _recovery),
    (SEARCH, 5): Strategy(ReplicatedWorld, _lab_5_search),
    ("killed", 5): Strategy(ReplicatedWorld, _killed),
    ("repairs", 5): Strategy(ReplicatedWorld, _repairs),
}


def strategy_for(task: Task) -> Strategy:
    return _STRATEGIES[task.fault, task.lab]
