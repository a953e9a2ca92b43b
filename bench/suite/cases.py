"""Benchmark cases that run in turn, and their results.

Each round runs every case once, so that changes of the machine's speed affect all alike. A case
whose first run took longer than SLOW_SECONDS is run less often: the table shows the number of runs.
"""

from __future__ import annotations

import json
import os
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.harness import machine
from bench.suite.systems import RunResult

SLOW_SECONDS = 30.0
#: The beginning of the names of this project's systems.
OURS = "faultline"
#: The prefix of a system's name if it belongs to an older checkout.
BEFORE = "before: "
#: The error of a system whose answer to the same question changes.
UNSTABLE = "its answers differ from run to run"
#: The error of a job whose counts differ from those of `fab verify`.
INVALID = "fab verify finds its counts invalid"
#: Names of other seconds of a run.
IDLE, CPU, VERIFY = "until idle", "of processor", "of verify"


@dataclass
class Case:
    """One measurement of ``system``. ``at`` is its position on the table's axis.

    ``size`` is in bytes. ``unchecked``: its answer is not compared with the others'.
    """

    system: str
    call: Callable[[], RunResult]
    size: int = 0
    files: int = 1
    at: float = 0.0
    unchecked: bool = False


@dataclass
class Row:
    """The results of a case: seconds and bytes of memory of each run, and other seconds by name.

    ``redis`` has the bytes that were left in all Redis servers, ``disk`` in all hosts' folders.
    """

    system: str
    at: float
    size: int
    files: int
    seconds: list[float] = field(default_factory=list)
    memory: list[int] = field(default_factory=list)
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
    """Rows that are compared.

    Answers are compared among rows with the same bytes, files and position; times with those of the
    system ``base``, if there is one.
    """

    title: str
    rows: list[Row]
    axis: str = ""
    base: str = ""


@dataclass
class Section:
    """The results of one section, in the form in which they are saved."""

    name: str
    runs: int
    tables: list[Table]
    notes: list[str]
    load: list[float]
    machine: str = field(default_factory=machine)
    wrong: list[str] = field(default_factory=list)
    slow_seconds: float = SLOW_SECONDS


def measure(
    title: str,
    cases: Sequence[Case],
    runs: int,
    slow_runs: int,
    say: Callable[[str], None],
    axis: str = "",
    slow_seconds: float = SLOW_SECONDS,
) -> Table:
    """Run the cases in turn. A case that fails is not run again."""
    rows = [Row(case.system, case.at, case.size, case.files) for case in cases]
    for number in range(1, runs + 1):
        for case, row in zip(cases, rows, strict=True):
            slow = row.seconds and row.seconds[0] > slow_seconds
            if row.error or (slow and number > slow_runs):
                continue
            _add(row, case.call(), case.unchecked)
            result = row.error or f"{row.seconds[-1]:.2f} s"
            position = f", {case.at:,.0f} {axis}" if axis else ""
            say(f"  {title}: run {number}: {case.system}{position}: {result}")
    return Table(title, rows, axis)


def _add(row: Row, result: RunResult, unchecked: bool) -> None:
    if result.error:
        row.error = result.error
        return
    row.seconds.append(result.seconds)
    row.size = result.size or row.size
    if result.memory:
        row.memory.append(result.memory)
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
    """Return a line for each system whose answer differs from the majority's on the same files."""
    lines = []
    for table in tables:
        lines += [
            f"{table.title}: {row.system}: {row.error}"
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
                f"{table.title}: {row.system} found {answer}, the others {majority}"
                for row, answer in zip(rows, answers, strict=True)
                if answer != majority
            ]
    return lines


def load_average() -> float:
    return round(os.getloadavg()[0], 2)
