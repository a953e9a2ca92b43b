"""Describe the measured cost of replication and repair, for the questions of lab 5."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median

from faultline.course.grader.grades.grade_store import GradedRun
from faultline_common.reporting.formats import format_size

#: One run's durations in seconds and traffic in bytes, by name.
Measurements = Mapping[str, float]
#: The shortest time that can be printed with two decimals without showing zero.
MIN_PRINTED_SECONDS = 0.01


def describe_measurements(runs: Sequence[GradedRun]) -> Iterator[str]:
    """Yield sentences with the median timings and traffic of one test's correct runs."""
    measured = [run.outcome.measurements for run in runs if run.verdict.correct]

    if comparisons := _having("one_server_seconds", measured):
        yield _describe_slowdown(comparisons)
    elif _having("three_servers_seconds", measured):
        yield (
            "The slowdown could not be measured, because the submission did not finish when "
            "AvailableRedis was given a single address."
        )

    if repairs := _having("repair_seconds", measured):
        yield from _describe_repair(repairs)


def _having(name: str, runs: Sequence[Measurements]) -> list[Measurements]:
    return [run for run in runs if name in run]


def _median_of(name: str, runs: Sequence[Measurements]) -> float:
    return median(run[name] for run in runs)


def _describe_slowdown(runs: Sequence[Measurements]) -> str:
    """Compare three servers with one. The ratio is that of the two times as they are printed."""
    three_servers = _as_printed(_median_of("three_servers_seconds", runs))
    one_server = _as_printed(_median_of("one_server_seconds", runs))
    ratio = three_servers / one_server

    spread = ""
    if len(runs) > 1:
        ratios = [run["three_servers_seconds"] / run["one_server_seconds"] for run in runs]
        ratios.append(ratio)  # rounding the times can move it just outside the range of the runs
        spread = f" (between {min(ratios):.2f} and {max(ratios):.2f})"

    return (
        f"Counting took {three_servers:.2f} s with three servers and {one_server:.2f} s with one. "
        f"The ratio was {ratio:.2f}{spread}."
    )


def _as_printed(seconds: float) -> float:
    return max(MIN_PRINTED_SECONDS, round(seconds, 2))


def _describe_repair(runs: Sequence[Measurements]) -> Iterator[str]:
    """Compare reads with and without repair."""
    has_traffic = all("repair_bytes" in run for run in runs)

    def cost(operation: str) -> str:
        duration = f"{1000 * _median_of(f'{operation}_seconds', runs):,.0f} ms"
        if not has_traffic:
            return duration
        return f"{duration} and {format_size(_median_of(f'{operation}_bytes', runs))} of traffic"

    files = _median_of("files", runs)
    yield f"Without repair, get_top_words() took {cost('read')} for {files:.0f} files."

    missing_copies = _median_of("missing_copies", runs)
    yield (
        f"With read repair, it took {cost('repair')} to restore {missing_copies:.0f} missing "
        f"copies of files, or {cost('idle_repair')} if nothing was missing."
    )

    if has_traffic:
        yield "Traffic is all packets between hosts, including those of any background repair."
