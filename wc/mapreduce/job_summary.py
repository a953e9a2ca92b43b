"""Statistics and warnings for a finished map-reduce job."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Any

from faultline_common.wording import plural
from wc.errors import AppError
from wc.jobs.manifests.manifest import InputFile
from wc.mapreduce.base_job import WARNING_PREFIX, Counters
from wc.mapreduce.job import SKIPPED_PREFIX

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
    - ``warnings``: the messages for the user about all of this, and about the app.
    """
    times = {name: min(float(run["seconds"]) for run in runs) for name, runs in notes.items()}
    reduces = {name: seconds for name, seconds in times.items() if name.startswith("part-")}
    slowest = max(reduces, key=reduces.__getitem__, default=None)
    found = {
        "lines": counted["lines"],
        "records": counted["records"],
        "shuffled": _shuffled(counted),
        "skipped": _messages(counted, SKIPPED_PREFIX),
        "slowest": slowest and [slowest, reduces[slowest], round(median(reduces.values()), 3)],
        "differ": [name for name, runs in notes.items() if not all(run["same"] for run in runs)],
        "again": [name for name, runs in notes.items() if any(run["again"] for run in runs)],
    }
    about_app = sorted(_messages(counted, WARNING_PREFIX))
    if 0 < counted["repeats"] == counted["lines"]:
        about_app.append(
            "reduce() yields its key, so each line of the output has the key twice. The key is "
            "written for you, so use `yield total` instead of `yield key, total`."
        )
    return {**found, "warnings": [*_warnings(found), *about_app]}


def require_usable_records(counted: Counters) -> None:
    """Raise AppError if the map tasks produced nothing because they skipped their records.

    A header or an empty line may still pass, so it is enough if map() failed on half of them.
    """
    skipped = _messages(counted, SKIPPED_PREFIX)
    if skipped and not _shuffled(counted) and 2 * counted["failed"] >= counted["records"]:
        raise AppError(
            f"--skip-bad-records skipped {plural(len(skipped), 'record')}, which left nothing to "
            f"reduce. Fix the app or the input. The first error was: {skipped[0]}"
        )


def maps_warning(maps: int | None, files: Sequence[InputFile]) -> list[str]:
    """Return a warning if files that cannot be split leave far fewer map tasks than requested."""
    size = sum(file.size for file in files) // (maps or 1) + 1
    tasks = sum(1 if file.whole else file.size // size + 1 for file in files)
    if not maps or 2 * tasks > maps or not any(file.whole and file.size > size for file in files):
        return []
    return [
        f"--maps {maps} has little effect, because the input cannot be split. A compressed file is "
        "always a single map task, as is any file with the `file` or `numbered-lines` reader."
    ]


def _shuffled(counted: Counters) -> int:
    return sum(size for name, size in counted.items() if name.startswith("part-"))


def _messages(counted: Counters, prefix: str) -> list[str]:
    return [name.removeprefix(prefix) for name in counted if name.startswith(prefix)]


def line(figures: Mapping[str, Any]) -> str:
    return (
        f"{figures['output']}: {plural(figures['lines'], 'line')} in {figures['seconds']:.1f} s "
        f"({plural(figures['maps'], 'map task')}, {plural(figures['reduces'], 'reduce task')})"
    )


def _warnings(figures: Mapping[str, Any]) -> Iterator[str]:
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
