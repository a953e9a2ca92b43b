"""Write grades.csv and one feedback file per submission."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cgroups.common.wording import sentence
from faultline.grader.escaping import cells
from faultline.grader.grades.feedback import feedback
from faultline.grader.grades.grade_store import FEEDBACK, GRADES, GradeRecord
from faultline.grader.grades.points import earned, total
from faultline.grader.sandbox.sandbox_messages import WORDS
from provision import user_files

#: Characters and names that Windows does not allow in file names.
UNSAFE = re.compile(r'[<>:"/\\|?*]')
RESERVED = re.compile(r"(?i)(con|prn|aux|nul|com\d|lpt\d)(?![^.])")
#: The maximum file name length. Even at 4 bytes per character, this stays under 255 bytes.
MAX_NAME_LENGTH = 50


def grade_rows(
    records: Sequence[GradeRecord], points: Mapping[str, float]
) -> Iterator[dict[str, Any]]:
    """Yield one row of grades.csv for each submission's record."""
    names = _file_names([record.submission for record in records])
    for record, name in zip(records, names, strict=True):
        results = record.results
        row: dict[str, Any] = {"submission": record.submission, "result": record.overall, **results}
        if points:
            of_each = earned(points, results)
            row |= {f"{fault} points": value for fault, value in of_each.items()}
            row["points"] = total(of_each)
        row |= {"cause": cause(record), "feedback": f"{FEEDBACK}/{name}"}
        # Put the "words" columns last, because existing spreadsheets refer to columns by position.
        last = {key: row.pop(key) for key in (WORDS, f"{WORDS} points") if key in row}
        yield row | last


def cause(record: GradeRecord) -> str:
    """Return the cause of the first failure in each test, for the "cause" column."""
    failed = {run.fault: run for run in reversed(record.runs) if not run.verdict.correct}
    causes = [f"{fault}: {failed[fault].verdict.cause}" for fault in record.settings.faults
              if fault in failed]  # fmt: skip
    if words := record.unexplained_words:
        causes.append(f"{WORDS}: {words.cause}")
    return record.reason or " ".join(map(sentence, causes))


def write_grades(folder: Path, records: Sequence[GradeRecord], points: Mapping[str, float]) -> bool:
    """Write grades.csv and the feedback files. Return whether grades.csv changed."""
    table = list(grade_rows(records, points))
    (folder / FEEDBACK).mkdir(exist_ok=True)
    for record, row in zip(records, table, strict=True):
        path = folder / row["feedback"]
        path.write_text(feedback(record, points), "utf-8", errors="backslashreplace")
    text = io.StringIO(newline="")
    writer = csv.DictWriter(text, fieldnames=list(table[0]))
    writer.writeheader()
    writer.writerows(map(cells, table))
    # Spreadsheet programs need the byte order mark to recognize UTF-8.
    data = text.getvalue().encode("utf-8-sig", errors="backslashreplace")
    path = folder / GRADES
    if path.is_file() and path.read_bytes() == data:
        return False
    user_files.write(path, data)
    return True


def _file_names(submissions: Sequence[str]) -> Iterator[str]:
    """Yield a file name for each submission. The names are unique even if case is ignored."""
    used = set()
    for submission in submissions:
        base = UNSAFE.sub("_", submission)[:MAX_NAME_LENGTH].strip(" .") or "_"
        base = name = f"_{base}" if RESERVED.match(base) else base
        number = 1
        while name.lower() in used:
            number += 1
            name = f"{base}-{number}"
        used.add(name.lower())
        yield f"{name}.md"
