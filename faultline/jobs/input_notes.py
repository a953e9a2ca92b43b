"""Tell the user which rows are skipped, and when the files may not be read as intended."""

from __future__ import annotations

from typing import TypedDict

from cgroups.common.wording import plural
from provision.reporting.result import Listener
from wc.core.files.redaction import printable, without_secret
from wc.jobs.findings import Findings, SkippedRows

#: How many files to list by name.
MAX_LISTED = 5


class InputNotes(TypedDict, total=False):
    """Notes about a job's input. Each key is present only if there is something to report.

    - ``skipped_rows``: the numbers of title rows and empty rows that were ignored, by file.
    - ``unchecked_ends``: compressed files whose empty rows, if any, are not in ``skipped_rows``.
    - ``unclear_headers``: the line that was used as the header and another that could be, by file.
    - ``hint``: a suggestion to use a different tokenizer.
    """

    skipped_rows: dict[str, SkippedRows]
    unchecked_ends: list[str]
    unclear_headers: dict[str, tuple[int, int]]
    hint: str


def report(findings: Findings, listener: Listener) -> InputNotes:
    """Show the findings, and return them for the command's result."""
    notes = InputNotes()
    if skipped := sorted(findings.skipped.items()):
        notes["skipped_rows"] = {without_secret(path): rows for path, rows in skipped}
    for path, rows in skipped[:MAX_LISTED]:
        listener.say(f"{printable(path)}: skipped {_describe(rows)}")
    if more := len(skipped[MAX_LISTED:]):
        listener.say(f"Title rows or empty rows were also skipped in {plural(more, 'other file')}.")
    if unchecked := sorted(findings.unchecked):
        notes["unchecked_ends"] = [*map(without_secret, unchecked)]
        listener.say(
            f"{plural(len(unchecked), 'compressed file was', 'compressed files were')} not checked "
            "for empty rows at the end. Any such rows are skipped."
        )
    if unclear := sorted(findings.unclear.items()):
        notes["unclear_headers"] = {without_secret(path): lines for path, lines in unclear}
    for path, (used, other) in unclear[:MAX_LISTED]:
        listener.warn(
            f"warning: {printable(path)}: Line {used} is used as the header, but line {other} "
            "looks like one too. If it is, the counts will be wrong. Delete the extra line and "
            "count the file again."
        )
    if more := len(unclear[MAX_LISTED:]):
        listener.warn(f"warning: The header is also unclear in {plural(more, 'other file')}.")
    if findings.table:
        notes["hint"] = (
            f"{printable(findings.table)} looks like a CSV file, but is counted as plain text. "
            "To count only its 'text' column, use --tokenizer tweets-csv."
        )
        listener.say(notes["hint"])
    return notes


def _describe(rows: SkippedRows) -> str:
    parts = (
        (rows["title_rows"], "title row", "above the header"),
        (rows["empty_rows"], "empty row", "at the end"),
    )
    return " and ".join(f"{plural(count, noun)} {place}" for count, noun, place in parts if count)
