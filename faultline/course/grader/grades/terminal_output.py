"""Format grading results for the terminal, --csv and --json."""

from __future__ import annotations

import csv
import io
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypedDict

from faultline.course.grader.causes import exception
from faultline.course.grader.escaping import escape_row
from faultline.course.grader.grades import trace
from faultline.course.grader.grades.feedback import name_runs, reproduce, trace_page_hint
from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord, Settings
from faultline.course.grader.grades.gradebook import GradeRow
from faultline.course.grader.grades.points import Points, Score
from faultline.course.grader.grades.replication_costs import describe_measurements
from faultline.course.grader.sandbox.lab_tests import NEEDS_SANDBOX, WORDS
from faultline_common.reporting.escaping import one_line
from faultline_common.reporting.formats import format_duration, format_list, format_size
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import plural

#: How many lines to show from the end of the submission's output.
OUTPUT_LINES = 3
#: With more tests than this, a column for each would not fit in 80 characters.
MAX_TEST_COLUMNS = 5
#: With fewer submissions than this, identical failures could be a coincidence.
MIN_SUBMISSIONS = 3
#: The parts of an exception's message that differ from run to run.
NUMBER_OR_PATH = re.compile(r"\d+|/\S+")
MAX_EXCEPTION_LENGTH = 200


class Grades(TypedDict):
    """The result of grading submissions."""

    #: One entry for each run of a submission, with these keys:
    #:
    #: - `submission`, `fault`, `run`: the submission, the test, and the run's number, which is also
    #:   its seed. The check of unusual words is listed, with `words` as its `fault`, only if it
    #:   did not pass.
    #: - `result`: `correct`, `wrong` or `unknown`. `correct` has the same as a boolean, and `cause`
    #:   explains a result that is not correct.
    #: - `words`: the verdict so far on whether the submission's counts without faults match the
    #:   serial count.
    #: - `wrong_words`, `examples`: the number of words with a wrong count, and a few of them as
    #:   text.
    #: - `seconds`, `memory`: the duration, and the peak memory of the submission and Redis in
    #:   bytes.
    #: - `broken`: the injected faults and their times, as text.
    #: - `measurements`: the timings and traffic that were measured for lab 5, by name. The traffic
    #:   includes copies between servers, so `traffic_between_hosts` is always 1 beside it.
    #: - `search`: null, except in tests that search. `covered` says what it tried. After a failure,
    #:   `schedule` is the value for `--replay`, and `steps` is the trace.
    runs: list[dict[str, Any]]
    #: The rows of `grades.csv`. Each has `submission`, `result`, the result of each test under its
    #: name, `cause`, and the path of its `feedback` file. A result is `correct`, `wrong`,
    #: `unknown`, `not run` (only with `--no-sandbox`), `unfinished` or `not graded`. If tests have
    #: points, there are also `TEST points` and the total `points`.
    submissions: Sequence[Mapping[str, Any]]
    #: The versions of Python, its packages and Redis that the submissions ran with, as text.
    versions: str
    #: A warning if most submissions raised the same exception, and otherwise empty.
    common_failure: str
    #: Warnings about checks that were skipped, and about results from other versions.
    caveats: list[str]


class RunRow(NamedTuple):
    """A line of --csv output, whose fields `Grades.runs` describes."""

    submission: str
    fault: str
    run: int
    correct: bool
    cause: str
    wrong_words: int
    examples: str
    seconds: float
    memory: int
    broken: str
    result: str
    words: str

    @classmethod
    def of(cls, run: GradedRun) -> RunRow:
        return cls(
            submission=run.submission,
            fault=run.fault,
            run=run.number,
            correct=run.verdict.correct,
            cause=run.verdict.cause,
            wrong_words=run.verdict.wrong,
            examples=_wrong_count_examples(run),
            seconds=run.outcome.seconds,
            memory=run.outcome.memory,
            broken="; ".join(run.outcome.broken),
            result=run.verdict.result,
            words=run.words.result if run.words else "unknown",
        )


class Progress:
    """Prints results as they arrive, either as CSV rows or as human-readable text."""

    def __init__(self, listener: Listener, points: Points, *, as_csv: bool) -> None:
        self._listener = listener
        self._points = points
        self._as_csv = as_csv and listener.is_person
        self._out = listener.out or io.StringIO()
        self._csv_writer = csv.DictWriter(self._out, RunRow._fields, lineterminator="\n")
        self._records: Sequence[GradeRecord] = ()
        self._has_reported_common_failure = False
        self._printed_caveats: set[str] = set()

    def warn(self, caveat: str) -> None:
        """Print a caveat, unless it has already been printed."""
        if caveat not in self._printed_caveats:
            self._printed_caveats.add(caveat)
            self._listener.warn(f"warning: {caveat}")

    def begin(self, records: Sequence[GradeRecord]) -> None:
        """Print the stored runs, and list the submissions that cannot be graded."""
        self._records = records

        if self._as_csv:
            self._csv_writer.writeheader()
            for record in records:
                self._write_csv(_csv_rows(record))
        elif self._listener.is_person:
            if not all(record.reason for record in records):
                self._listener.say(f"Running submissions with {records[0].settings.versions}.")
            for record in records:
                self._say_stored_results(record)

    def _say_stored_results(self, record: GradeRecord) -> None:
        if record.reason:
            self._listener.say(f"{record.submission}: not graded. {record.reason}")
        elif tests := record.settings.tests_not_run:
            self._listener.say(
                f"{record.submission} ({', '.join(tests)}): not run. {NEEDS_SANDBOX}"
            )
        if record.starter_files:
            names = format_list(record.starter_files)
            self._listener.say(f"{record.submission}: using the starter's {names}.")

        for run in record.runs:
            if run is record.under(run.fault)[-1]:
                self.add(run, record)

    def add(self, run: GradedRun, record: GradeRecord) -> None:
        """Report a finished run.

        In text mode, a summary is printed once all runs of the same test have finished.
        """
        if not self._has_reported_common_failure and (warning := common_failure(self._records)):
            self._has_reported_common_failure = True
            self._listener.warn(warning)

        if self._as_csv:
            if _has_row(run):
                self._write_csv([RunRow.of(run)._asdict()])
        elif self._listener.is_person and not record.missing(run.fault):
            self._say_test_result(run, record)

    def _say_test_result(self, run: GradedRun, record: GradeRecord) -> None:
        """Summarize the test that ``run`` completed, and after the last test, the "words" test."""
        self._listener.say("\n".join(_test_summary(record, run.fault)))

        is_last_run = record.complete and run.is_same_run(record.runs[-1])
        if is_last_run and (words := record.unexplained_words):
            self._listener.say(
                f"{record.submission} (words): {words.result}. {one_line(words.cause)}"
            )

    def end(self, rows: Sequence[GradeRow], caveats: list[str]) -> Result[Grades]:
        """Build the command's final result from the records and the ``rows`` of grades.csv."""
        for caveat in caveats:
            self.warn(caveat)

        records = self._records
        answer = Grades(
            runs=[_json_row(run) for record in records for run in record.runs if _has_row(run)],
            submissions=rows,
            versions=records[0].settings.versions,
            common_failure=common_failure(records),
            caveats=caveats,
        )
        text = self._closing_text(answer["common_failure"])

        not_correct = {
            record.submission: record.overall for record in records if record.overall != "correct"
        }
        if "wrong" in not_correct.values():
            return Result(answer, text, failed=reasons(not_correct))
        return Result(answer, text, unknown=reasons(not_correct))

    def _closing_text(self, warning: str) -> Iterator[object]:
        if warning:
            yield warning
        if len(self._records) > 1 or self._points:
            yield _grade_table(self._records, self._points)

    def _write_csv(self, rows: Iterable[Mapping[str, object]]) -> None:
        self._csv_writer.writerows(map(escape_row, rows))
        self._out.flush()


def _has_row(run: GradedRun) -> bool:
    """Return whether --csv and --json list a run.

    Programs expect one row for each run that they asked for, so the check of unusual words only
    gets a row if there is a failure to explain.
    """
    return run.fault != WORDS or not run.verdict.correct


def _csv_rows(record: GradeRecord) -> list[dict[str, object]]:
    """Return a row for each stored run, and placeholders for what will not be run."""
    placeholder: dict[str, object] = {"submission": record.submission, "correct": False}
    if record.reason:
        return [placeholder | {"cause": record.reason, "result": "not graded"}]

    rows = [RunRow.of(run)._asdict() for run in record.runs if _has_row(run)]
    for test in record.settings.tests_not_run:
        rows.append(placeholder | {"fault": test, "cause": NEEDS_SANDBOX, "result": "not run"})
    return rows


def _json_row(run: GradedRun) -> dict[str, object]:
    details = {"measurements": run.outcome.measurements, "search": run.outcome.search}
    return RunRow.of(run)._asdict() | details


def _wrong_count_examples(run: GradedRun) -> str:
    return "; ".join(
        f"{word!r}: expected {expected}, found {actual}"
        for word, (expected, actual) in run.verdict.words.items()
    )


def _test_summary(record: GradeRecord, fault: str) -> Iterator[str]:
    """Yield a summary of a submission's runs for one fault, with details of any failures."""
    runs = record.under(fault)
    duration = format_duration(max(run.outcome.seconds for run in runs))
    memory = format_size(max(run.outcome.memory for run in runs))
    yield f"{record.submission} ({fault}): {_tally(record, fault)} (max {duration}, {memory})"

    yield from (f"  {text}" for text in describe_measurements(runs))
    yield from trace.coverage(runs)
    for run in record.failures(fault):
        yield from (f"  {line}" for line in _failure_details(run, record.settings))


def _tally(record: GradeRecord, fault: str) -> str:
    """Count a test's runs by result, without making an unknown run look like a failed one."""
    results = [run.verdict.result for run in record.under(fault)]
    correct = results.count("correct")
    unknown = results.count("unknown")

    if unknown and "wrong" not in results:
        parts = [f"unknown in {name_runs(record, fault, 'unknown')}"]
        if correct:
            parts.append(f"{correct} correct")
    else:
        parts = [f"{correct} of {plural(len(results), 'run')} correct"]
        if unknown:
            parts.append(f"{unknown} unknown")

    if skipped := record.skipped_runs(fault):
        parts.append(f"{skipped} skipped")
    return ", ".join(parts)


def _failure_details(run: GradedRun, settings: Settings) -> Iterator[str]:
    """Yield lines that explain a run that did not pass."""
    verdict = run.verdict
    outcome = run.outcome

    if search := trace.failure(run):
        yield from trace.story(search)
        yield one_line(verdict.cause)
        yield f"Replay this schedule with: {reproduce(settings, run)}"
        yield trace_page_hint(run)
        return

    yield f"run {run.number}: {verdict.result}. {one_line(verdict.cause)}"
    if verdict.wrong:
        yield f"  {plural(verdict.wrong, 'wrong count')} ({_wrong_count_examples(run)})"
    yield from (f"  {fault}" for fault in outcome.broken)

    quoted_lines = outcome.stacks.splitlines()
    if outcome.ended.startswith("client.py"):
        quoted_lines += outcome.output.splitlines()[-OUTPUT_LINES:]
    yield from (f"  | {one_line(line)}" for line in quoted_lines)


def _grade_table(records: Sequence[GradeRecord], points: Points) -> object:
    """Return a Rich table with a row for each submission."""
    from rich import box  # noqa: PLC0415 - slow to import, and only needed for text output
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    rows = [_table_row(record, points) for record in records]

    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    for column in rows[0]:
        table.add_column(column, overflow="fold", no_wrap=column not in ("submission", "details"))
    for row in rows:
        table.add_row(*map(Text, row.values()))  # a student's name must not be read as markup

    return table


def _table_row(record: GradeRecord, points: Points) -> dict[str, str]:
    """Return a submission's cells by column. If there are many tests, list only the failed ones."""
    row = {"submission": record.submission}

    if len(record.results) <= MAX_TEST_COLUMNS:
        row.update(record.results)
    else:
        row["result"] = record.overall
        row["details"] = "\n".join(_tests_not_passed(record))

    if points:
        row["points"] = str(Score.of(record.results, points).total)
    return row


def _tests_not_passed(record: GradeRecord) -> Iterator[str]:
    for result in ("wrong", "unknown", "not run"):
        if tests := [test for test in record.results if record.result(test) == result]:
            yield f"{result}: {', '.join(tests)}"


def common_failure(records: Sequence[GradeRecord]) -> str:
    """Return a warning if more than half of the submissions failed with the same exception.

    That suggests a problem with the setup rather than with the submissions.
    """
    graded = [record for record in records if not record.reason]
    messages = _most_common_exception(graded)
    if len(messages) < MIN_SUBMISSIONS or len(messages) <= len(graded) / 2:
        return ""

    example = one_line(messages[0][:MAX_EXCEPTION_LENGTH])
    return (
        f"{len(messages)} of {len(graded)} submissions failed with the same exception: {example}. "
        f"They ran with {graded[0].settings.versions}. Before you release the grades, check that "
        "these versions and the input files match your course. You can change them with "
        "--requirements, --python and --data."
    )


def _most_common_exception(records: Sequence[GradeRecord]) -> list[str]:
    """Find the exception that failed the most submissions, and return its message in each."""
    messages_by_kind: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for record in records:
        for run in record.runs:
            if not run.verdict.correct and (message := exception(run.outcome.traceback)):
                kind = NUMBER_OR_PATH.sub("", message)
                messages_by_kind[kind][record.submission] = message

    most_common = max(messages_by_kind.values(), key=len, default={})
    return list(most_common.values())
