"""Growth of a job's cost with files and with distinct words.

Each of the two sweeps varies one of them. Time and memory are from the same runs of the whole
command. The sentences about a sweep are computed: they give the exponent b of cost = a x^b, between
the two largest sizes, and fitted over all (least squares of the logarithms).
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
from bench.suite.corpora import EQUAL, EQUAL_BYTES, Corpus, InsufficientSpace
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan, job, replicas

#: The maximum of runs of each case. Two are enough, as sizes grow tenfold.
MAX_RUNS = 2
FILE_BYTES = 10 * MB
FILES = tuple(10**n for n in range(6))
DISTINCT = tuple(10**n for n in range(3, 8))
#: The minimum of occurrences of each distinct word.
TIMES_EACH = 5
COSTS: tuple[tuple[str, Callable[[Row], list[int] | list[float]]], ...] = (
    ("take {} times as long", lambda row: row.seconds),
    ("need {} times the memory", lambda row: row.memory),
    ("leave {} times as much in Redis", lambda row: row.redis),
)


@dataclass(frozen=True)
class Point:
    """A position on the axis, and the size of its corpus.

    The corpus has ``files`` files of ``size`` bytes, with ``words`` distinct words; 0 for real
    text.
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
            _sweep(plan, f"{total // 10 / MB:g} MB in files", "files", ends, _files(plan)),
            _sweep(plan, f"{total // 2 / MB:g} MB of words", "distinct words", ends, _words(plan)),
        ]
    for table in tables:
        plan.notes += slopes(table)
    return tables


def _files(plan: Plan) -> list[Point]:
    return [Point(files, files, plan.total // 10 // files) for files in FILES]


def _words(plan: Plan) -> list[Point]:
    half = plan.total // 2
    file_bytes = min(FILE_BYTES, half) // EQUAL_BYTES * EQUAL_BYTES  # no word is cut
    return [Point(words, half // file_bytes, file_bytes, words) for words in DISTINCT]


def text(plan: Plan, point: Point) -> Corpus:
    """Return the point's corpus.

    Raises InsufficientSpace if the disk, the memory, or a text of this size is too small for it.
    """
    size = point.files * point.size
    minimum = point.words * EQUAL_BYTES * TIMES_EACH
    if size < minimum:
        raise InsufficientSpace(f"they need {minimum / MB:,.0f} MB of text")
    memory = psutil.virtual_memory().total
    if size > memory / 2:  # a larger text would not stay in memory, and measure the disk
        raise InsufficientSpace(f"{size:,} bytes of text, and {memory:,} of memory in all")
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
            plan.notes.append(f"Left out: {point.at:,.0f} {axis}: {reason}")
            plan.say(plan.notes[-1])
            continue
        cases += [
            job(replicas(n), cluster, corpus, at=point.at, memory=True)
            for n, cluster in clusters.items()
        ]
    return measure(title, cases, min(plan.runs, MAX_RUNS), plan.slow_runs, plan.say, axis)


def slopes(table: Table) -> list[str]:
    """Return a line for each system: its costs at the two largest sizes, and over all."""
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
            line += f" Over all, {ends}, the exponents are {', '.join(exponents)}."
        lines.append(line)
    return lines


def step(axis: str, few: Row, many: Row) -> str:
    """Return a sentence that compares the costs of two sizes."""
    parts = []
    for words, cost in COSTS:
        points = _points([few, many], cost)
        if len(points) == 2:
            ratio = points[1][1] / points[0][1]
            parts.append(f"{words.format(f'{ratio:.2f}')} (exponent {exponent(points):.2f})")
    factor = f"{many.at / few.at:.3g} times the {axis}, from {few.at:,.0f} to {many.at:,.0f},"
    return f"{factor} {', '.join(parts)}"


def exponent(points: list[tuple[float, float]]) -> float:
    """Return the b of y = a x^b, fitted to these (x, y)."""
    logs = [(math.log(x), math.log(y)) for x, y in points]
    return statistics.linear_regression(*zip(*logs, strict=True)).slope


def _points(
    rows: list[Row], cost: Callable[[Row], list[int] | list[float]]
) -> list[tuple[float, float]]:
    return [(row.at, statistics.median(values)) for row in rows if (values := cost(row))]
