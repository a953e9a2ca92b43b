"""Statistics and warnings for a finished map-reduce job."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Any

from wc.mapreduce.job import SKIPPED_PREFIX, Counters

#: Warn if a reduce task takes longer than both SLOW times the median and SLOW_SECONDS.
SLOW, SLOW_SECONDS = 2.0, 1.0


def figures(
    counted: Counters, notes: Mapping[str, Sequence[Mapping[str, float]]]
) -> dict[str, Any]:
    """Compute a job's statistics from its counters and task attempts.

    - ``lines``: the number of lines written.
    - ``records``: the number of records read.
    - ``shuffled``: the number of bytes passed from map tasks to reduce tasks.
    - ``skipped``: the error message for each skipped record.
    - ``slowest``: the slowest reduce task, as [name, seconds, median seconds].
    - ``differ``: tasks that produced different results when rerun.
    - ``again``: tasks that were rerun because their output was missing or corrupt.
    """
    times = {name: min(float(run["seconds"]) for run in runs) for name, runs in notes.items()}
    reduces = {name: seconds for name, seconds in times.items() if name.startswith("part-")}
    slowest = max(reduces, key=reduces.__getitem__, default=None)
    return {
        "lines": counted["lines"],
        "records": counted["records"],
        "shuffled": sum(size for name, size in counted.items() if name.startswith("part-")),
        "skipped": [
            name.removeprefix(SKIPPED_PREFIX) for name in counted if name.startswith(SKIPPED_PREFIX)
        ],
        "slowest": [slowest, reduces[slowest], round(median(reduces.values()), 3)]
        if slowest
        else None,
        "differ": [name for name, runs in notes.items() if not all(run["same"] for run in runs)],
        "again": [name for name, runs in notes.items() if any(run["again"] for run in runs)],
    }


def _plural(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def line(figures: Mapping[str, Any]) -> str:
    return (
        f"{figures['output']}: {_plural(figures['lines'], 'line')} in {figures['seconds']:.1f} s "
        f"({_plural(figures['maps'], 'map task')}, {_plural(figures['reduces'], 'reduce task')})"
    )


def warnings(figures: Mapping[str, Any]) -> Iterator[str]:
    for reason in figures["skipped"]:
        yield f"Skipped a bad record. {reason}"
    if figures["slowest"]:
        name, seconds, median_seconds = figures["slowest"]
        if seconds > max(SLOW_SECONDS, SLOW * median_seconds):
            yield (
                f"Reduce task {name} took {seconds:.1f} s, while the median was "
                f"{median_seconds:.1f} s. Some of its keys probably have many values. Add a "
                "combine function or choose keys that are more evenly distributed."
            )
    for name in figures["differ"]:
        yield (
            f"Task {name} ran twice and produced different results. The app is not deterministic, "
            "so its output may vary from run to run."
        )
