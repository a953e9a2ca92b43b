"""Run benchmark cases in interleaved rounds and collect their results.

Each round runs every case once, so that variations in machine speed affect all cases equally. A
case gets fewer runs if its first run takes longer than SLOW_SECONDS.
"""

from __future__ import annotations

import itertools
import json
import os
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from bench.harness import machine
from bench.suite.systems import RunResult

SLOW_SECONDS = 30.0
#: The name prefix for faultline's own results.
OURS = "faultline"
#: The name prefix for results from the checkout of --before.
BEFORE = "before: "
#: The error reported when a system gives different results for the same input.
UNSTABLE = "The results differ from run to run."
#: The error reported when a job fails verification.
INVALID = "`fab verify` found incorrect counts."
#: Keys for a run's additional timings.
IDLE, CPU, VERIFY = "until idle", "of processor", "of verify"


@dataclass
class Case:
    """A benchmark to run on one system.

    ``size`` is the input size in bytes. ``at`` is the value of the parameter being varied, such as
    the number of hosts. If ``unchecked`` is set, the result is not compared with other systems'
    results. ``base`` names a system to compare the time with, instead of the table's baseline.
    """

    system: str
    call: Callable[[], RunResult]
    size: int = 0
    files: int = 1
    at: float = 0.0
    unchecked: bool = False
    base: str = ""


@dataclass
class Row:
    """The measurements for a benchmark case, with one list entry per run.

    ``memory``, ``largest``, ``redis`` and ``disk`` are in bytes. ``largest`` is the memory of the
    largest process. ``redis`` and ``disk`` are measured after the run and summed over all hosts.
    ``more`` contains additional timings, keyed by name. ``cpu`` is the CPU time used while the
    command ran, in seconds.
    """

    system: str
    at: float
    size: int
    files: int
    base: str = ""
    seconds: list[float] = field(default_factory=list)
    cpu: list[float] = field(default_factory=list)
    memory: list[int] = field(default_factory=list)
    largest: list[int] = field(default_factory=list)
    redis: list[int] = field(default_factory=list)
    disk: list[int] = field(default_factory=list)
    more: dict[str, list[float]] = field(default_factory=dict)
    answer: dict[str, Any] = field(default_factory=dict)
    error: str = ""

    @property
    def median(self) -> float:
        return statistics.median(self.seconds)


@dataclass
class Table:
    """A group of benchmark results to compare.

    Rows with the same input size, file count and ``at`` value must have the same answer. If
    ``base`` names a system, times are also reported relative to that system.
    """

    title: str
    rows: list[Row]
    axis: str = ""
    base: str = ""

    def row(self, system: str) -> Row | None:
        """Return a system's row, or None if the system failed or did not take part."""
        return next((row for row in self.rows if row.system == system and not row.error), None)

    def seconds(self, system: str) -> float:
        """Return a system's median time, or 0 if it was not measured."""
        return row.median if (row := self.row(system)) else 0.0

    def megabytes(self, system: str) -> float:
        """Return a system's peak memory, or 0 if it was not measured."""
        return max(row.memory, default=0) / 1e6 if (row := self.row(system)) else 0.0


@dataclass
class Goal:
    """One of our figures beside a peer's, with the ratio that we aim for.

    The ratio is normally a speedup (``theirs / ours``), which should be at least ``target``. If
    ``is_limit`` is set, it is a cost (``ours / theirs``), which should be at most ``target``. A
    figure of 0 was not measured.
    """

    title: str
    ours: float
    peer: str
    theirs: float
    target: float
    is_limit: bool = False
    unit: str = "s"


@dataclass
class Section:
    """The results of one benchmark section, as saved by --json."""

    name: str
    runs: int
    tables: list[Table]
    notes: list[str]
    load: list[float]
    machine: str = field(default_factory=machine)
    wrong: list[str] = field(default_factory=list)
    slow_seconds: float = SLOW_SECONDS
    goals: list[Goal] = field(default_factory=list)


def verify_goal(table: Table, system: str) -> Goal:
    """Return the goal that `fab verify` takes at most three times as long as a system's job."""
    seconds = statistics.median(row.more[VERIFY]) if (row := table.row(system)) else 0.0
    title = f"{table.title}{system.removeprefix(OURS)}: `verify`"
    return Goal(title, seconds, "the job", table.seconds(system), 3, is_limit=True)


def first_then(
    first: Callable[[], RunResult], later: Callable[[], RunResult]
) -> Callable[[], RunResult]:
    """Return a function for a case whose first run measures or checks more than its later runs."""
    calls = itertools.chain([first], itertools.repeat(later))
    return partial(next, (call() for call in calls))


def measure(
    title: str,
    cases: Sequence[Case],
    runs: int,
    slow_runs: int,
    say: Callable[[str], None],
    axis: str = "",
    slow_seconds: float = SLOW_SECONDS,
) -> Table:
    """Run the cases in interleaved rounds. A case that fails is not run again."""
    rows = [Row(case.system, case.at, case.size, case.files, case.base) for case in cases]
    for number in range(1, runs + 1):
        for case, row in zip(cases, rows, strict=True):
            slow = row.seconds and row.seconds[0] > slow_seconds
            if row.error or (slow and number > slow_runs):
                continue
            add_result(row, case.call(), unchecked=case.unchecked)
            result = row.error or f"{row.seconds[-1]:.2f} s"
            position = f", {case.at:,.0f} {axis}" if axis else ""
            say(f"  {title} (run {number}), {case.system}{position}: {result}")
    return Table(title, rows, axis)


def add_result(row: Row, result: RunResult, *, unchecked: bool = False) -> None:
    """Add a run to a row. Unless ``unchecked`` is set, its answer must match the earlier runs."""
    if result.error:
        row.error = result.error
        return
    row.seconds.append(result.seconds)
    row.cpu.append(result.processor_seconds)
    row.size = result.size or row.size
    if result.memory:
        row.memory.append(result.memory)
        row.largest.append(result.largest)
    if result.redis:
        row.redis.append(result.redis)
    if result.disk:
        row.disk.append(result.disk)
    for name, seconds in result.more.items():
        row.more.setdefault(name, []).append(seconds)
    if unchecked or not result.answer:
        return
    if row.answer and row.answer != result.answer:
        row.error = UNSTABLE
    row.answer = result.answer


def disagreements(tables: Sequence[Table]) -> list[str]:
    """Return an error message for each result that is invalid or differs from the majority."""
    lines = []
    for table in tables:
        lines += [
            f"{table.title} ({row.system}): {row.error}"
            for row in table.rows
            if row.error in (UNSTABLE, INVALID)
        ]
        groups: dict[tuple[int, int, float], list[Row]] = {}
        for row in table.rows:
            if row.answer:
                groups.setdefault((row.size, row.files, row.at), []).append(row)
        for rows in groups.values():
            answers = [json.dumps(row.answer, sort_keys=True) for row in rows]
            majority = statistics.mode(answers)
            lines += [
                f"{table.title}: {row.system} returned {answer}, but most returned {majority}."
                for row, answer in zip(rows, answers, strict=True)
                if answer != majority
            ]
    return lines


def load_average() -> float:
    return round(os.getloadavg()[0], 2)
