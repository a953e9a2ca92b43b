"""Write a submission's grade as the results.json of a Gradescope autograder.

The format is defined by "Autograder Specifications", which is part of the documentation in
https://github.com/gradescope/autograder_samples.

Gradescope needs a numeric total, and a test can only be marked as passed or failed. A test that
the grader could not decide is therefore marked as failed but given no score, and both its name and
the submission's output say that it needs review.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, NotRequired, TypedDict

from faultline.course.grader.grades import feedback, trace
from faultline.course.grader.grades.grade_store import GradeRecord, Result
from faultline.course.grader.grades.points import Points, Score
from faultline.course.grader.grades.replication_costs import describe_measurements
from faultline.course.grader.sandbox.lab_tests import NEEDS_SANDBOX, WORDS
from faultline_common.reporting.formats import format_list
from provision.files import user_files

DECIDED = ("correct", "wrong")


class ExtraData(TypedDict):
    """What Gradescope stores with a test or a submission, for an instructor's scripts."""

    result: Result
    needs_review: bool


class GradescopeTest(TypedDict):
    name: str
    status: Literal["passed", "failed"]
    output: str
    extra_data: ExtraData
    score: NotRequired[float]
    max_score: NotRequired[float]


class GradescopeResults(TypedDict):
    """The contents of results.json.

    Every format is "text", because the outputs quote the student's program, and Gradescope would
    render the top-level output as HTML by default.
    """

    score: float
    output: str
    output_format: Literal["text"]
    test_output_format: Literal["text"]
    test_name_format: Literal["text"]
    extra_data: ExtraData
    tests: list[GradescopeTest]


def write_results(path: Path, record: GradeRecord, points: Points) -> None:
    text = json.dumps(results_of(record, points), indent=2, ensure_ascii=False)
    user_files.write(path, f"{text}\n".encode(errors="replace"))


def results_of(record: GradeRecord, points: Points) -> GradescopeResults:
    score = Score.of(record.results, points)
    undecided = [test for test, result in record.results.items() if result not in DECIDED]

    paragraphs = [feedback.summary(record)]
    if undecided:
        paragraphs.insert(0, _review_notice(undecided, points))
    if not record.reason:
        paragraphs += feedback.notes(record)

    return GradescopeResults(
        score=score.certain_total,
        output="\n\n".join(paragraphs),
        output_format="text",
        test_output_format="text",
        test_name_format="text",
        extra_data=ExtraData(result=record.overall, needs_review=bool(undecided)),
        tests=[_test_entry(record, test, score) for test in record.results],
    )


def _review_notice(undecided: list[str], points: Points) -> str:
    notice = f"NEEDS REVIEW: The grader has no verdict for {format_list(undecided)}."
    if open_points := sum(points.get(test, 0) for test in undecided):
        notice += f" This score is provisional, and may rise by up to {open_points:g}."
    return notice


def _test_entry(record: GradeRecord, test: str, score: Score) -> GradescopeTest:
    result = record.result(test)
    needs_review = result not in DECIDED

    entry = GradescopeTest(
        name=f"{test}: {result} (needs review)" if needs_review else f"{test}: {result}",
        status="passed" if result == "correct" else "failed",
        output="\n\n".join(_test_output(record, test, score)),
        extra_data=ExtraData(result=result, needs_review=needs_review),
    )
    if test in score.earned:
        entry["score"] = score.earned[test]
        entry["max_score"] = score.possible[test]
    return entry


def _test_output(record: GradeRecord, test: str, score: Score) -> Iterator[str]:
    """Yield the paragraphs that Gradescope shows under a test's name."""
    yield f"What this test covers: {feedback.describe_test(test, record)}."

    if record.result(test) == "not run":
        yield f"This test was not run. {NEEDS_SANDBOX}"
    if record.result(test) not in DECIDED:
        yield "This test neither passed nor failed, so your instructor needs to review it."
    if test not in score.possible:
        yield "This test carries no points."

    if test == WORDS and not record.failures(WORDS):
        # A mistake with ordinary words shows in the runs of the other tests.
        if record.words and not record.words.correct:
            yield from feedback.explain_verdict(record.words)
        return

    runs = record.under(test)
    yield from (line.strip() for line in trace.coverage(runs))
    yield from describe_measurements(runs)
    if run := record.first_failure(test):
        yield from feedback.explain_run(run, record.settings, has_trace_page=False)
