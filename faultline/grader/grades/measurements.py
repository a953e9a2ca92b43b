"""Summarize the timings and traffic that help students answer the questions of lab 5."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from statistics import median

from faultline.grader.grading import GradedRun
from provision.reporting.formats import format_size


def describe(runs: Sequence[GradedRun]) -> Iterator[str]:
    """Yield sentences with the medians of the measurements from one test's correct runs."""
    found = [run.outcome.measurements for run in runs if run.verdict.correct]

    def middle(name: str) -> float:
        return median(one[name] for one in found if name in one)

    def cost(name: str) -> str:
        extra = format_size(max(0, middle(f"{name}_bytes") - middle("read_bytes")))
        return f"{1000 * middle(f'{name}_seconds'):,.0f} ms and {extra} of extra traffic"

    if ratios := [
        one["three_servers_seconds"] / one["one_server_seconds"]
        for one in found
        if "one_server_seconds" in one
    ]:
        spread = f" (between {min(ratios):.2f} and {max(ratios):.2f})" if len(ratios) > 1 else ""
        yield (
            f"Counting took {middle('three_servers_seconds'):.2f} s with three servers and "
            f"{middle('one_server_seconds'):.2f} s with one. The ratio was "
            f"{median(ratios):.2f}{spread}."
        )
    elif any("three_servers_seconds" in one for one in found):
        yield (
            "The slowdown could not be measured, because the submission did not finish when "
            "AvailableRedis was given a single address."
        )
    if any("repair_seconds" in one for one in found):
        yield (
            f"Without repair, get_top_words() took {1000 * middle('read_seconds'):,.0f} ms and "
            f"transferred {format_size(middle('read_bytes'))} for {middle('files'):.0f} files."
        )
        yield (
            f"With read repair, it took {cost('repair')} to restore {middle('missing_copies'):.0f} "
            f"missing copies of files, or {cost('idle_repair')} if nothing was missing."
        )
