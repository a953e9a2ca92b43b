"""Format grading results for the terminal, --csv and --json."""

from __future__ import annotations

import csv
import io
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, TypedDict

from faultline.course.grader.causes import exception
from faultline.course.grader.escaping import cells, plain
from faultline.course.grader.grades.grade_store import GradedRun, GradeRecord
from faultline.course.grader.grades.gradebook import describe_measurements, reproduce
from faultline.course.grader.grades.points import earned, total
from faultline.course.grader.grades.trace import coverage, failure, story
from faultline_common.reporting.formats import format_duration, format_size
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import plural

#: How many lines to show from the end of the output.
LINES = 3
#: The fields of each row in --csv and --json output. ``memory`` is in bytes.
FIELDS = (
    "submission", "fault", "run", "correct", "cause", "wrong_words", "examples", "seconds",
    "memory", "broken", "result", "words",
)  # fmt: skip
#: With fewer submissions than this, identical failures could be a coincidence.
MIN_SUBMISSIONS = 3


class Grades(TypedDict):
    """The result of grading submissions."""

    #: One entry for each run of a submission, with these keys:
    #:
    #: - `submission`, `fault`, `run`: the submission, the test, and the run's number, which is also
    #:   its seed.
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
    #:   leaves out copies between servers unless `traffic_between_hosts` is present.
    #: - `search`: null, except in tests that search. `covered` says what it tried. After a failure,
    #:   `schedule` is the value for `--replay`, and `steps` is the trace.
    runs: list[dict[str, Any]]
    #: The rows of `grades.csv`. Each has `submission`, `result`, the result of each test under its
    #: name, `cause`, and the path of its `feedback` file. A result is `correct`, `wrong`,
    #: `unknown`, `unfinished` or `not graded`. If tests have points, there are also `TEST points`
    #: and the total `points`.
    submissions: Sequence[Mapping[str, Any]]
    #: The versions of Python, its packages and Redis that the submissions ran with, as text.
    versions: str
    #: A warning if most submissions raised the same exception, and otherwise empty.
    common_failure: str
    #: Warnings about checks that were skipped, and about results from other versions.
    caveats: list[str]


class Progress:
    """Prints results as they arrive, either as CSV rows or as human-readable text."""

    def __init__(self, listener: Listener, points: Mapping[str, float], *, as_csv: bool) -> None:
        self.listener, self._points, self._as_csv = listener, points, as_csv
        self._out = listener.out or io.StringIO()
        self._table = csv.DictWriter(self._out, FIELDS, lineterminator="\n")
        self._records: Sequence[GradeRecord] = ()
        self._has_warned = False
        self._caveats: set[str] = set()

    def warn(self, caveat: str) -> None:
        """Print a caveat, unless it has already been printed."""
        if caveat not in self._caveats:
            self._caveats.add(caveat)
            self.listener.warn(f"warning: {caveat}")

    def begin(self, records: Sequence[GradeRecord]) -> None:
        """Print the stored runs, and list the submissions that cannot be graded."""
        self._records = records
        if self._as_csv:
            self._table.writeheader()
            for record in records:
                self._write([_reason_row(record)] if record.reason else map(_row, record.runs))
        elif self.listener.is_person:
            self.listener.say(f"Running submissions with {records[0].settings.versions}.")
            for record in records:
                if record.reason:
                    self.listener.say(f"{record.submission}: not graded. {record.reason}")
                for run in record.runs:
                    if run is record.under(run.fault)[-1]:
                        self.add(run, record)

    def add(self, run: GradedRun, record: GradeRecord) -> None:
        """Report a finished run.

        In text mode, a summary is printed once all runs of the same test have finished.
        """
        if not self._has_warned and (common := common_failure(self._records)):
            self._has_warned = True
            self.listener.warn(common)
        if self._as_csv:
            self._write([_row(run)])
        elif self.listener.is_person and not record.missing(run.fault):
            self.listener.say("\n".join(_summary(record, run.fault)))
            last = record.runs[-1]
            is_last = record.complete and (run.fault, run.number) == (last.fault, last.number)
            if is_last and (words := record.unexplained_words):
                cause = plain(words.cause)
                self.listener.say(f"{record.submission} (words): {words.result}. {cause}")

    def end(self, rows: Sequence[Mapping[str, Any]], caveats: list[str]) -> Result[Grades]:
        """Build the command's final result from the records and the ``rows`` of grades.csv."""
        records = self._records
        common = common_failure(records)
        answer = Grades(
            runs=[
                _row(run) | {"measurements": run.outcome.measurements, "search": run.outcome.search}
                for one in records
                for run in one.runs
            ],
            submissions=rows,
            versions=records[0].settings.versions,
            common_failure=common,
            caveats=caveats,
        )
        for caveat in caveats:
            self.warn(caveat)
        table = _table(records, self._points) if len(records) > 1 or self._points else ()
        text = chain([common] if common else [], table)
        others = {one.submission: one.overall for one in records if one.overall != "correct"}
        if "wrong" in others.values():
            return Result(answer, text, failed=reasons(others))
        return Result(answer, text, unknown=reasons(others))

    def _write(self, rows: Iterable[Mapping[str, Any]]) -> None:
        self._table.writerows(cells(row) for row in rows)
        self._out.flush()


def _row(run: GradedRun) -> dict[str, Any]:
    verdict, outcome = run.verdict, run.outcome
    values = (
        run.submission, run.fault, run.number, verdict.correct, verdict.cause, verdict.wrong,
        "; ".join(_examples(run)), outcome.seconds, outcome.memory, "; ".join(outcome.broken),
        verdict.result, run.words.result if run.words else "unknown",
    )  # fmt: skip
    return dict(zip(FIELDS, values, strict=True))


def _reason_row(record: GradeRecord) -> dict[str, Any]:
    """Return a placeholder row for a submission that could not be graded."""
    verdict = {"correct": False, "cause": record.reason, "result": "not graded"}
    return {"submission": record.submission, **verdict}


def _examples(run: GradedRun) -> list[str]:
    return [
        f"{word!r}: expected {expected}, found {found}"
        for word, (expected, found) in run.verdict.words.items()
    ]


def _summary(record: GradeRecord, fault: str) -> Iterator[str]:
    """Yield a summary of a submission's runs for one fault, with details of any failures."""
    runs = record.under(fault)
    right = sum(run.verdict.correct for run in runs)
    seconds = max(run.outcome.seconds for run in runs)
    memory = format_size(max(run.outcome.memory for run in runs))
    more = max(0, record.settings.runs_of(fault) - len(runs))
    skipped = f", {more} skipped" if more else ""
    yield (
        f"{record.submission} ({fault}): {right} of {plural(len(runs), 'run')} correct{skipped} "
        f"(max {format_duration(seconds)}, {memory})"
    )
    yield from (f"  {text}" for text in describe_measurements(runs))
    yield from coverage(runs)
    for run in record.failures(fault):
        verdict, outcome = run.verdict, run.outcome
        if search := failure(run):
            yield from (f"  {line}" for line in story(search))
            yield f"  {plain(verdict.cause)}"
            yield f"  Replay this schedule with: {reproduce(record.settings, run)}"
            yield f"  To step through it, open the feedback page that ends in .{fault}.html."
            continue
        yield f"  run {run.number}: {verdict.result}. {plain(verdict.cause)}"
        if verdict.wrong:
            yield f"    {plural(verdict.wrong, 'wrong count')} ({'; '.join(_examples(run))})"
        yield from (f"    {text}" for text in outcome.broken)
        yield from (f"    | {plain(text)}" for text in outcome.stacks.splitlines())
        if outcome.ended.startswith("client.py"):
            yield from (f"    | {plain(text)}" for text in outcome.output.splitlines()[-LINES:])


def _table(records: Sequence[GradeRecord], points: Mapping[str, float]) -> Iterator[object]:
    from rich import box  # noqa: PLC0415 - slow to import, and only needed for text output
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    gap = 0 if records[0].settings.is_replicated else 1  # so that lab 5 fits in 80 columns
    table = Table(box=box.SIMPLE_HEAD, padding=(0, gap, 0, 0), pad_edge=False, show_edge=False)
    table.add_column("submission", overflow="fold")
    for name in (*records[0].results, *(["points"] if points else [])):
        table.add_column(name, no_wrap=True)
    for record in records:
        results = record.results
        cells = [*results.values(), *([str(total(earned(points, results)))] if points else [])]
        table.add_row(Text(record.submission), *cells)
    yield table


def common_failure(records: Sequence[GradeRecord]) -> str:
    """Return a warning if more than half of the submissions failed with the same exception.

    That suggests a problem with the setup rather than with the submissions.
    """
    graded = [record for record in records if not record.reason]
    failed: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for record in graded:
        for run in record.runs:
            if not run.verdict.correct and (text := exception(run.outcome.traceback)):
                # Numbers and paths differ from run to run.
                failed[re.sub(r"\d+|/\S+", "", text)][record.submission] = text
    most = max(failed.values(), key=len, default={})
    if len(most) < MIN_SUBMISSIONS or 2 * len(most) <= len(graded):
        return ""
    return (
        f"{len(most)} of {len(graded)} submissions failed with the same exception: "
        f"{plain(next(iter(most.values()))[:200])}. They ran with {graded[0].settings.versions}. "
        "Before you release the grades, check that these versions and the input files match your "
        "course. You can change them with --requirements, --python and --data."
    )
