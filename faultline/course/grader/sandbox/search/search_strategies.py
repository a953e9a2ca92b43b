"""Which world each test searches, and which schedules it tries there."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

from faultline.course.grader.sandbox.lab_tests import SEARCH
from faultline.course.grader.sandbox.sandbox_messages import Task
from faultline.course.grader.sandbox.search import schedules
from faultline.course.grader.sandbox.search.random_schedules import (
    LAB_2_MOVES,
    LAB_5_MOVES,
    Move,
    at_random,
)
from faultline.course.grader.sandbox.search.replicated_world import ReplicatedWorld
from faultline.course.grader.sandbox.search.schedules import Rehearse, Situation, play
from faultline.course.grader.sandbox.search.single_server_world import SingleServerWorld
from faultline.course.grader.sandbox.search.world import Plan, World


@dataclass(frozen=True)
class Stage:
    """Plans of one kind. The ``description`` completes "Tried 20 schedules ..."."""

    description: str
    plans: Iterable[Plan]


@dataclass(frozen=True)
class Strategy:
    """How a test searches. The first plan of its first stage must be the simplest one."""

    world_type: type[World]
    stages: Callable[[Task, Rehearse], Iterator[Stage]]


def _without_faults(*scripts: str) -> Stage:
    return Stage("without faults", [partial(play, script) for script in scripts])


def _single_faults(situations: list[Situation], rehearse: Rehearse) -> Stage:
    return Stage("with a single fault at each step", schedules.single_faults(situations, rehearse))


def _at_random(task: Task, moves: tuple[Move, ...]) -> Stage:
    seeds = (f"{task.seed} {number}" for number in range(task.schedules))
    plans = (partial(at_random, seed, moves) for seed in seeds)
    return Stage(f"at random (seed {task.seed})", plans)


def _lab_2_search(task: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults("")
    yield _single_faults(schedules.LAB_2_SEARCH, rehearse)
    yield _at_random(task, LAB_2_MOVES)


def _lab_5_search(task: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults(*schedules.FAULT_FREE)
    yield _single_faults(schedules.LAB_5_SEARCH, rehearse)
    yield Stage("with two partitions", schedules.two_partitions())
    yield _at_random(task, LAB_5_MOVES)


def _killed(_: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults(schedules.ONE_FILE)
    yield _single_faults(schedules.LAB_5_KILLED, rehearse)


def _repairs(_: Task, rehearse: Rehearse) -> Iterator[Stage]:
    yield _without_faults(schedules.ONE_FILE)
    yield _single_faults(schedules.LAB_5_REPAIRS, rehearse)


#: The strategy for each test, by the test's name and the lab of the solution.
_STRATEGIES = {
    (SEARCH, 2): Strategy(SingleServerWorld, _lab_2_search),
    (SEARCH, 5): Strategy(ReplicatedWorld, _lab_5_search),
    ("killed", 5): Strategy(ReplicatedWorld, _killed),
    ("repairs", 5): Strategy(ReplicatedWorld, _repairs),
}


def strategy_for(task: Task) -> Strategy:
    return _STRATEGIES[task.fault, task.lab]
