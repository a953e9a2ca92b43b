"""The results.json for Gradescope."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord, Settings
from faultline.course.grader.grades.gradescope import results_of, write_results
from faultline.course.grader.judge import CORRECT, Result, RunVerdict
from faultline.course.grader.sandbox.sandbox_messages import Outcome

POINTS = {"none": 5, "crash": 2.5}


def record_with(*, crash: Result, output: str = "") -> GradeRecord:
    """Return a record in which every test but "crash" is correct."""
    settings = Settings(("none", "crash"), 1, 1, 60, keep_client=False, all_runs=False)
    fault_free = GradedRun("ada", "none", 1, 60, CORRECT, Outcome("", 1, output=output), CORRECT)
    verdict = RunVerdict(crash, 0, {}, "A file was lost.")
    runs = [fault_free, replace(fault_free, fault="crash", verdict=verdict)]
    return GradeRecord(settings, "ada", "1", runs=runs)


@pytest.mark.parametrize(
    ("result", "status", "score"), [("correct", "passed", 2.5), ("wrong", "failed", 0)]
)
def test_each_test_has_an_entry_with_its_points(result: Result, status: str, score: float) -> None:
    results = results_of(record_with(crash=result), POINTS)

    words, _, crash = results["tests"]
    assert results["score"] == 5 + score
    assert not results["extra_data"]["needs_review"]
    assert (crash["status"], crash["score"], crash["max_score"]) == (status, score, 2.5)
    assert words["status"] == "passed"
    assert "score" not in words


def test_an_unknown_test_neither_passes_nor_scores_zero() -> None:
    results = results_of(record_with(crash="unknown"), POINTS)

    crash = results["tests"][-1]
    assert crash["name"] == "crash: unknown (needs review)"
    assert crash["status"] == "failed"
    assert "score" not in crash
    assert "A file was lost." in crash["output"]

    assert results["score"] == 5
    assert results["extra_data"]["needs_review"]
    assert results["output"].startswith("NEEDS REVIEW")
    assert "may rise by up to 2.5" in results["output"]


def test_a_submission_that_was_not_graded_needs_review() -> None:
    record = replace(record_with(crash="correct"), runs=[], reason="worker.py is missing.")

    results = results_of(record, POINTS)

    assert "worker.py is missing." in results["output"]
    assert "may rise by up to 7.5" in results["output"]
    assert {test["status"] for test in results["tests"]} == {"failed"}


def test_a_students_output_stays_text(tmp_path: Path) -> None:
    record = record_with(crash="wrong", output="<b>café</b>\0\x1b[2J\udc80")

    write_results(tmp_path / "results.json", record, POINTS)

    results = json.loads((tmp_path / "results.json").read_text("utf-8"))
    assert r"<b>café</b>\x00\x1b[2J\udc80" in results["tests"][-1]["output"]
    for key in ("output_format", "test_output_format", "test_name_format"):
        assert results[key] == "text"
