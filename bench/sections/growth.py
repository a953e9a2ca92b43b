"""Measure how a job's cost grows with the number of files and the number of distinct words.

The two parameters are varied separately, and each run measures both time and memory. Growth is
reported as the exponent b in cost = a * x^b. The exponent is estimated twice: from the two largest
sizes, and from a log-log least-squares fit over all sizes.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass

import psutil

from bench.suite import jobs
from bench.suite.cases import Row, Table, measure
from bench.suite.corpora import EQUAL, Corpus, InsufficientSpace
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan, job, replicas
from bench.texts.generated import EQUAL_BYTES

#: Two runs per case are enough, because each size is ten times the previous one.
MAX_RUNS = 2
FILE_BYTES = 10 * MB
FILES = tuple(10**n for n in range(6))
DISTINCT = tuple(10**n for n in range(3, 8))
#: The minimum number of times each distinct word must occur.
TIMES_EACH = 5
COSTS: tuple[tuple[str, Callable[[Row], list[int] | list[float]]], ...] = (
    ("takes {} times as long", lambda row: row.seconds),
    ("uses {} times as much memory", lambda row: row.memory),
    ("stores {} times as much data in Redis", lambda row: row.redis),
)


@dataclass(frozen=True)
class Point:
    """One of the input sizes to benchmark.

    ``files`` is the number of files, and ``size`` is the size of each in bytes. ``words`` is the
    vocabulary size for generated text, or 0 to use real text.
    """

    at: float
    files: int
    size: int
    words: int = 0


def growth(plan: Plan) -> list[Table]:
    total = plan.total
    with ExitStack() as stack:
        ends = {n: stack.enter_context(jobs.replicas(n, workers=2)) for n in (1, 3)}
        tables = [
            _sweep(plan, f"{total // 10 / MB:g} MB of real text", "files", ends, _files(plan)),
            _sweep(
                plan,
                f"{total // 2 / MB:g} MB of generated text",
                "distinct words",
                ends,
                _words(plan),
            ),
        ]
    for table in tables:
        plan.notes += slopes(table)
    return tables


def _files(plan: Plan) -> list[Point]:
    return [Point(files, files, plan.total // 10 // files) for files in FILES]


def _words(plan: Plan) -> list[Point]:
    half = plan.total // 2
    file_bytes = min(FILE_BYTES, half) // EQUAL_BYTES * EQUAL_BYTES  # Round down to whole words.
    return [Point(words, half // file_bytes, file_bytes, words) for words in DISTINCT]


def text(plan: Plan, point: Point) -> Corpus:
    """Return a corpus with the size and vocabulary that ``point`` specifies.

    Raises InsufficientSpace if the corpus does not fit on disk or in memory, or is too small for
    the requested vocabulary.
    """
    size = point.files * point.size
    minimum = point.words * EQUAL_BYTES * TIMES_EACH
    if size < minimum:
        raise InsufficientSpace(f"This case needs at least {minimum / MB:,.0f} MB of text.")
    memory = psutil.virtual_memory().total
    if size > memory / 2:  # If the text doesn't stay cached, we would be measuring the disk.
        raise InsufficientSpace(
            f"The corpus ({size:,} bytes) is too large to cache. "
            f"It must fit in half of this machine's memory ({memory // 2:,} bytes)."
        )
    if point.words:
        return plan.corpus(point.files, point.size, EQUAL, point.words)
    return plan.corpus(point.files, point.size)


def _sweep(
    plan: Plan, title: str, axis: str, clusters: Mapping[int, Jobs], points: list[Point]
) -> Table:
    cases = []
    for point in points:
        try:
            corpus = text(plan, point)
        except InsufficientSpace as reason:
            plan.notes.append(f"Skipped the case with {point.at:,.0f} {axis}. {reason}")
            plan.say(plan.notes[-1])
            continue
        cases += [
            job(replicas(n), cluster, corpus, at=point.at, memory=True)
            for n, cluster in clusters.items()
        ]
    return measure(title, cases, min(plan.runs, MAX_RUNS), plan.slow_runs, plan.say, axis)


def slopes(table: Table) -> list[str]:
    """Describe how each system's time and memory use grow with the input size."""
    lines = []
    for system in dict.fromkeys(row.system for row in table.rows):
        rows = [row for row in table.rows if row.system == system and row.seconds]
        if len(rows) < 2:
            continue
        line = f"{table.title}, {system}: {step(table.axis, *rows[-2:])}."
        if len(rows) > 2:
            exponents = [
                f"{exponent(p):.2f}" for _, cost in COSTS if len(p := _points(rows, cost)) > 2
            ]
            ends = f"from {rows[0].at:,.0f} to {rows[-1].at:,.0f}"
            line += f" Over the full range {ends}, the exponents are {', '.join(exponents)}."
        lines.append(line)
    return lines


def step(axis: str, few: Row, many: Row) -> str:
    """Describe how the costs change between two input sizes."""
    parts = []
    for words, cost in COSTS:
        points = _points([few, many], cost)
        if len(points) == 2:
            ratio = points[1][1] / points[0][1]
            parts.append(f"{words.format(f'{ratio:.2f}')} (exponent {exponent(points):.2f})")
    change = f"Going from {few.at:,.0f} to {many.at:,.0f} {axis} ({many.at / few.at:.3g}x)"
    return f"{change}, the job {', '.join(parts)}"


def exponent(points: list[tuple[float, float]]) -> float:
    """Fit y = a * x^b to the (x, y) points and return the exponent b."""
    logs = [(math.log(x), math.log(y)) for x, y in points]
    return statistics.linear_regression(*zip(*logs, strict=True)).slope


def _points(
    rows: list[Row], cost: Callable[[Row], list[int] | list[float]]
) -> list[tuple[float, float]]:
    return [(row.at, statistics.median(values)) for row in rows if (values := cost(row))]
