"""The sentences in which the feedback reports the timings and traffic of lab 5."""

from __future__ import annotations

import pytest

from faultline.course.grader.grades.grade_store import GradedRun
from faultline.course.grader.grades.replication_costs import describe_measurements
from faultline.course.grader.judge import RunVerdict
from faultline.course.grader.sandbox.sandbox_messages import Outcome

REPAIR = {
    "files": 18, "missing_copies": 8, "read_seconds": 0.01, "read_bytes": 1000,
    "repair_seconds": 0.04, "repair_bytes": 9000,
    "idle_repair_seconds": 0.02, "idle_repair_bytes": 3000,
}  # fmt: skip


def describe(*runs: dict[str, float]) -> str:
    verdict = RunVerdict("correct", 0, {}, "")
    outcomes = [Outcome("", 1, measurements=run) for run in runs]
    graded = [GradedRun("ann", "healthy", 1, 60, verdict, outcome) for outcome in outcomes]
    return " ".join(describe_measurements(graded))


def timed(three: float, one: float) -> dict[str, float]:
    return {"three_servers_seconds": three, "one_server_seconds": one}


@pytest.mark.parametrize(
    ("runs", "three", "one", "ratio"),
    [
        (
            [timed(4.09, 3.15), timed(3, 2.61), timed(5, 2.5)],
            4.09,
            2.61,
            "1.57 (between 1.15 and 2.00)",
        ),
        ([timed(0.304, 0.196)], 0.3, 0.2, "1.50"),
        ([timed(0.304, 0.196)] * 2, 0.3, 0.2, "1.50 (between 1.50 and 1.55)"),
        ([timed(3, 2), {"three_servers_seconds": 9}], 3, 2, "1.50"),
    ],
    ids=["medians", "rounding", "range", "unpaired"],
)
def test_the_ratio_agrees_with_the_printed_times(runs, three, one, ratio) -> None:
    assert describe(*runs) == (
        f"Counting took {three:.2f} s with three servers and {one:.2f} s with one. "
        f"The ratio was {ratio}."
    )


def test_a_repair_is_described_by_its_time_and_traffic() -> None:
    assert "40 ms and 9.0 kB of traffic to restore 8 missing copies" in describe(REPAIR)
