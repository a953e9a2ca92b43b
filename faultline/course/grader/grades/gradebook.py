"""Write grades.csv and the students' feedback files to the output directory."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from faultline.course.grader.escaping import escape_row
from faultline.course.grader.grades import trace
from faultline.course.grader.grades.feedback import feedback
from faultline.course.grader.grades.generated_files import GeneratedFiles
from faultline.course.grader.grades.grade_store import GradeRecord
from faultline.course.grader.grades.points import Points, Score
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, NEEDS_SANDBOX, SEARCH, WORDS
from faultline_common.wording import sentence

#: The name of the grade table within the output directory.
GRADES = "grades.csv"
#: The name of the feedback directory within the output directory.
FEEDBACK = "feedback"
#: Characters and names that Windows does not allow in file names.
UNSAFE_CHARACTER = re.compile(r'[<>:"/\\|?*]')
RESERVED_NAME = re.compile(r"(?i)(con|prn|aux|nul|com\d|lpt\d)(?![^.])")
#: The maximum file name length. Even at 4 bytes per character, this stays under 255 bytes.
MAX_NAME_LENGTH = 50
#: The tests whose columns come last, in this order. Add any new test of a lab at the end, because
#: spreadsheets refer to the other columns by position.
LAST_COLUMNS = (WORDS, SEARCH, "backlog", "recovery", "scale", "redis-scale")

#: A row of grades.csv, by column.
GradeRow = dict[str, str | float]


def write_grades(
    folder: Path, records: Sequence[GradeRecord], points: Points, warn: Callable[[str], None]
) -> bool:
    """Write grades.csv and the feedback files. Return whether grades.csv changed.

    ``warn`` is told where to find the earlier version of each edited file that had to change.
    """
    rows = list(grade_rows(records, points))
    files = GeneratedFiles(folder, warn)

    (folder / FEEDBACK).mkdir(exist_ok=True)
    for record, row in zip(records, rows, strict=True):
        _write_feedback(files, str(row["feedback"]), record, points)

    has_changed = files.write(GRADES, _encode_csv(rows))
    files.save()
    return has_changed


def _write_feedback(files: GeneratedFiles, name: str, record: GradeRecord, points: Points) -> None:
    """Write a student's feedback, and beside it a page for each failing schedule."""
    files.write(name, feedback(record, points).encode(errors="backslashreplace"))

    searches = [test.name for test in LAB_TESTS.values() if test.is_search]
    for fault in searches:
        page = str(Path(name).with_suffix(f".{fault}.html"))
        failures = [search for run in record.under(fault) if (search := trace.failure(run))]
        if failures:
            files.write(page, trace.page(record.submission, failures[-1]).encode())
        else:
            files.remove(page)


def _encode_csv(rows: Sequence[GradeRow]) -> bytes:
    text = io.StringIO(newline="")
    writer = csv.DictWriter(text, fieldnames=list(rows[0]))
    writer.writeheader()
    writer.writerows(map(escape_row, rows))

    # Spreadsheet programs need the byte order mark to recognize UTF-8.
    return text.getvalue().encode("utf-8-sig", errors="backslashreplace")


def grade_rows(records: Sequence[GradeRecord], points: Points) -> Iterator[GradeRow]:
    """Yield one row of grades.csv for each submission's record."""
    file_names = _feedback_file_names([record.submission for record in records])
    for record, file_name in zip(records, file_names, strict=True):
        yield _grade_row(record, points, file_name)


def _grade_row(record: GradeRecord, points: Points, feedback_file: str) -> GradeRow:
    row: GradeRow = {"submission": record.submission, "result": record.overall}
    row.update(record.results)

    if points:
        score = Score.of(record.results, points)
        for test in points:
            row[f"{test} points"] = score.for_test(test)
        row["points"] = score.total

    row["cause"] = cause(record)
    row["feedback"] = f"{FEEDBACK}/{feedback_file}"

    for test in LAST_COLUMNS:
        for column in (test, f"{test} points"):
            if column in row:
                row[column] = row.pop(column)

    return row


def cause(record: GradeRecord) -> str:
    """Return the cause of the first failure in each test, for the "cause" column."""
    if record.reason:
        return record.reason

    causes = [f"{run.fault}: {run.verdict.cause}" for run in record.first_failures]
    if words := record.unexplained_words:
        causes.append(f"{WORDS}: {words.cause}")
    if tests := record.settings.tests_not_run:
        causes.append(f"{', '.join(tests)}: not run. {NEEDS_SANDBOX}")
    return " ".join(map(sentence, causes))


def _feedback_file_names(submissions: Sequence[str]) -> Iterator[str]:
    """Yield a file name for each submission. The names are unique even if case is ignored."""
    used_names = set()
    for submission in submissions:
        stem = _portable_name(submission)
        name = stem
        number = 1
        while name.lower() in used_names:
            number += 1
            name = f"{stem}-{number}"

        used_names.add(name.lower())
        yield f"{name}.md"


def _portable_name(submission: str) -> str:
    """Turn a submission's name into one that is a valid file name even on Windows."""
    name = UNSAFE_CHARACTER.sub("_", submission)[:MAX_NAME_LENGTH].strip(" .")
    if not name or RESERVED_NAME.match(name):
        return f"_{name}"
    return name
