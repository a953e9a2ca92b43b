"""Word a student's feedback, as Markdown that also reads as plain text."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from textwrap import fill, indent

from faultline.course.grader.grades import trace
from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord, Result, Settings
from faultline.course.grader.grades.points import Points, Score
from faultline.course.grader.grades.replication_costs import describe_measurements
from faultline.course.grader.judge import RunVerdict
from faultline.course.grader.sandbox.lab_tests import (
    LAB_TESTS,
    NEEDS_SANDBOX,
    WORDS,
    fault_free_test,
)
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline_common.reporting.escaping import one_line
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.output import with_program_name
from faultline_common.wording import plural, sentence

LINE_WIDTH = 100
#: How many lines to show from the end of the submission's output.
OUTPUT_LINES = 15
SUMMARIES: Mapping[Result, str] = {
    "correct": "All counts were correct. Well done!",
    "wrong": "Your submission failed some of the tests. The details are below.",
    "unknown": "Some runs were inconclusive, so they neither passed nor failed. Your instructor "
    "will review them.",
    "not run": "No test failed, but some were not run, so your submission still needs review.",
    "unfinished": "Your submission is still being graded.",
}


def feedback(record: GradeRecord, points: Points) -> str:
    """Return the text of a student's feedback file."""
    sections = [f"# Feedback for {record.submission}", summary(record)]
    if not record.reason:
        sections += _result_list(record, points)
        sections += notes(record)
        sections += _measurement_section(record)
        sections += _failure_sections(record)
    return "\n\n".join(sections) + "\n"


def summary(record: GradeRecord) -> str:
    """Return the opening of the feedback, which gives the overall result."""
    if not record.reason:
        return SUMMARIES[record.overall]

    problem = _wrap(f"Your submission was not graded. {sentence(record.reason)}")
    advice = "Submit one directory or .zip file with your solution, or with the files you edited."
    return f"{problem}\n\n{advice}"


def describe_test(test: str, record: GradeRecord) -> str:
    """Return a phrase that says what a test checked."""
    if test != WORDS:
        return LAB_TESTS[test].description

    words = "ordinary and unusual words" if record.needs_unusual_words else "ordinary words"
    method = "get_top_words()" if record.settings.is_replicated else "top()"
    if record.settings.keep_client:
        return f"{words} match the serial count; {method} was not checked"
    return f"{words} match the serial count, and {method} works"


def _result_list(record: GradeRecord, points: Points) -> Iterator[str]:
    """Yield a list with each test's result, and then the total of the points."""
    score = Score.of(record.results, points)

    lines = []
    for test in record.results:
        line = f"- {test} ({describe_test(test, record)}): {_result_phrase(record, test)}"
        if test in points:
            line += f", {score.for_test(test)} of {points[test]:g} points"
        lines.append(line)
        lines.extend(trace.coverage(record.under(test)))
    yield "\n".join(lines)

    if points:
        yield f"**Points: {score.total} of {sum(points.values()):g}**"


def _result_phrase(record: GradeRecord, test: str) -> str:
    """Summarize a test in a phrase such as "**correct** in 3 runs" or "**wrong** in run 2"."""
    result = record.result(test)
    if test == WORDS or result == "not run":
        return f"**{result}**"

    runs = record.under(test)
    if result in ("correct", "unfinished"):
        return f"**{result}** in {plural(len(runs), 'run')}"

    phrase = f"**{result}** in {name_runs(record, test, result)}"
    if skipped := record.skipped_runs(test):
        phrase += f" ({plural(skipped, 'remaining run')} skipped)"
    return phrase


def name_runs(record: GradeRecord, fault: str, result: Result) -> str:
    """Name the runs of a test that had this result, as in "run 2" or "runs 1 and 3"."""
    numbers = [str(run.number) for run in record.under(fault) if run.verdict.result == result]
    noun = "run" if len(numbers) == 1 else "runs"
    return f"{noun} {format_list(numbers)}"


def notes(record: GradeRecord) -> Iterator[str]:
    """Yield paragraphs about how the submission was graded."""
    ordinary_words = record.ordinary_words
    if record.result(WORDS) == "wrong" and ordinary_words and ordinary_words.wrong:
        yield _wrap(
            "Your counts differ from the serial count even without faults. The fault tests "
            "therefore use your own fault-free result as the baseline, provided that it covers "
            "every input file."
        )

    if record.versions:
        yield f"Your code ran with {record.versions}."

    if tests := record.settings.tests_not_run:
        yield _wrap(not_run_notice(tests))

    if record.is_from_another_version:
        yield "These results are from another version of faultline, whose tests may check less."

    if record.starter_files:
        names = format_list(record.starter_files)
        yield _wrap(f"The grader took {names} from the starter, to complete your submission.")


def not_run_notice(tests: Sequence[str]) -> str:
    return f"With --no-sandbox, the grader does not run {format_list(tests)}. {NEEDS_SANDBOX}"


def _measurement_section(record: GradeRecord) -> Iterator[str]:
    sentences: list[str] = []
    for fault in record.settings.faults:
        sentences += describe_measurements(record.under(fault))
    if not sentences:
        return

    yield "## Measurements"
    yield from map(_wrap, sentences)
    yield _wrap(
        "These are the medians of the correct runs. Timings are noisy if the machine is busy, as "
        "it is when several submissions are graded together."
    )


def _failure_sections(record: GradeRecord) -> Iterator[str]:
    """Yield a section for each test that did not pass, without explaining any cause twice."""
    if words := record.unexplained_words:
        yield f"## {WORDS}: {words.result}"
        yield from explain_verdict(words)

    first_test_with_cause: dict[tuple[str, str], str] = {}
    for run in record.first_failures:
        yield f"## {run.fault}: {run.verdict.result} in run {run.number}"

        cause = (run.verdict.cause, run.outcome.traceback)
        if cause in first_test_with_cause:
            yield f'The cause is the same as in the "{first_test_with_cause[cause]}" test.'
        else:
            first_test_with_cause[cause] = run.fault
            yield from explain_run(run, record.settings, has_trace_page=True)


def explain_verdict(verdict: RunVerdict) -> Iterator[str]:
    """Yield paragraphs with the cause of a verdict, and an example of a wrong count."""
    yield _wrap(f"Reason: {one_line(verdict.cause)}")
    if not verdict.words:
        return

    word = next(iter(verdict.words))
    expected, actual = verdict.words[word]
    example = f"The count for {word!r} should be {expected}, but it was {actual}."
    if verdict.wrong > 1:
        example += f"\nIn total, {verdict.wrong:,} words have the wrong count."
    yield example


def explain_run(run: GradedRun, settings: Settings, *, has_trace_page: bool) -> Iterator[str]:
    """Yield paragraphs that say why a run did not pass, and how to repeat it.

    ``has_trace_page`` says whether the reader also gets the page that steps through a schedule.
    """
    yield from explain_verdict(run.verdict)

    if search := trace.failure(run):
        yield "This is the shortest failing schedule that the search found:"
        yield _code_block("\n".join(trace.story(search)))
        if has_trace_page:
            yield trace_page_hint(run)

    yield from _observations(run.outcome)

    yield "To reproduce this result, run the following in the directory of your solution:"
    yield f"    {reproduce(settings, run)}"


def _observations(outcome: Outcome) -> Iterator[str]:
    """Yield paragraphs with the faults that a run injected, and what the submission did."""
    if outcome.broken:
        yield "Injected faults (times are from the start of the run):"
        yield "\n".join(f"- {one_line(fault)}" for fault in outcome.broken)

    if outcome.traceback:
        yield "The first exception was:"
        yield _code_block(outcome.traceback)

    if outcome.stacks:
        yield "When the grader gave up, your processes were here:"
        yield _code_block(outcome.stacks)

    if outcome.output.strip():
        last_lines = outcome.output.rstrip().splitlines()[-OUTPUT_LINES:]
        yield "Your program's output ended with:"
        yield _code_block("\n".join(last_lines))


def trace_page_hint(run: GradedRun) -> str:
    return f"To step through it, open the feedback page that ends in .{run.fault}.html."


def reproduce(settings: Settings, run: GradedRun) -> str:
    """Return the command that repeats a run."""
    test = run.fault
    if test == WORDS:  # --faults cannot name this test, but it comes with the others
        test = fault_free_test(is_replicated=settings.is_replicated)

    words = ["fab", "grade", ".", "--faults", test]
    if search := trace.failure(run):
        words += ["--replay", one_line(search["schedule"])]
    else:
        words += ["--runs", "1", "--seed", str(run.number), "--timeout", f"{settings.seconds:g}"]

    if settings.keep_client:
        words.append("--keep-client")
    if settings.no_sandbox:
        words.append("--no-sandbox")

    path_options = {
        "--data": settings.data,
        "--python": settings.python,
        "--requirements": settings.requirements,
    }
    for option, path in path_options.items():
        if path:
            words += [option, path]

    return with_program_name(shlex.join(words))


def _wrap(text: str) -> str:
    return fill(text, LINE_WIDTH, break_long_words=False, break_on_hyphens=False)


def _code_block(text: str) -> str:
    """Format text as an indented code block, so that it is not interpreted as Markdown."""
    lines = [one_line(line) for line in text.expandtabs().splitlines()]
    return indent("\n".join(lines), "    ")
