"""Tell the user which rows are skipped, and when the files may not be read as intended."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypedDict

import msgspec

from faultline_common.files.redaction import printable, without_secret
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener
from faultline_common.wording import plural
from wc.jobs.input_findings import MAX_LISTED, Findings, RecordNotes, SkippedRows
from wc.jobs.job_options import Reading

#: How many fields to list by name.
MAX_FIELDS = 50
#: The warning about an odd quote, by the --quoting that would probably suit the file.
ODD_QUOTES = {
    "none": "seems to have a stray quote, which can merge fields or rows. If the file's "
    "fields are not quoted, count it with --quoting none.",
    "backslash": "seems to escape a quote with a backslash, which can garble words or merge rows. "
    "If so, count the file with --quoting backslash, or with --quoting spark if Spark wrote it.",
    "escaped": r"seems to have a backslash escape such as \n, \t or \N, which was counted as text. "
    "If the file is TSV from a database, count it with --quoting escaped. If it is CSV, export it "
    "with empty fields for null.",
}


class OddQuote(TypedDict):
    """The first stray quote or backslash escape in a CSV file."""

    #: The number of the line that has the quote or escape.
    line: int
    #: The value of `quoting` that probably suits the file: `none`, `backslash` or `escaped`.
    quoting: str


class InputNotes(TypedDict, total=False):
    """Notes about a job's input. Each key is present only if there is something to report."""

    #: The title rows and empty rows that were ignored, by file.
    skipped_rows: dict[str, SkippedRows]
    #: The working directories of Spark or Hadoop, such as `_temporary`, whose files were left out.
    skipped_directories: list[str]
    #: The compressed files whose empty rows at the end, if any, are not in `skipped_rows`.
    unchecked_ends: list[str]
    #: For each file whose header is unclear, the number of the line that was used as the header,
    #: and of another line that could be it.
    unclear_headers: dict[str, tuple[int, int]]
    #: For each CSV file in which several columns have the chosen name, that name. Only one of the
    #: columns is counted.
    repeated_columns: dict[str, str]
    #: The files that are Git LFS pointers, whose real content was not counted.
    lfs_pointers: list[str]
    #: A suggestion to use `--column`, or to check its value.
    hint: str
    #: The number of records, or None if it is unknown. Only present with `column`, unless the
    #: tokenizer is `tweets-csv`.
    records: int | None
    #: How many of the `records` have no value in the chosen column, or None if that is unknown.
    missing_values: int | None
    #: The first stray quote or backslash escape, by file.
    odd_quotes: dict[str, OddQuote]


def report(findings: Findings, listener: Listener) -> InputNotes:
    """Show the findings, and return them for the command's result."""
    notes = InputNotes()
    if skipped := sorted(findings.skipped.items()):
        notes["skipped_rows"] = {without_secret(path): rows for path, rows in skipped}
    for path, rows in skipped[:MAX_LISTED]:
        listener.say(f"{printable(path)}: skipped {_describe(rows)}")
    if more := len(skipped[MAX_LISTED:]):
        listener.say(f"Title rows or empty rows were also skipped in {plural(more, 'other file')}.")
    for message in findings.uncommitted_notes():
        notes["skipped_directories"] = sorted(findings.uncommitted)
        listener.say(message)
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
    notes |= _report_repeated_columns(findings, listener)
    notes |= _report_lfs_pointers(findings, listener)
    if hint := _hint(findings):
        notes["hint"] = hint
        listener.say(hint)
    return notes


def _report_repeated_columns(findings: Findings, listener: Listener) -> InputNotes:
    repeated = sorted(findings.repeated_columns.items())
    if not repeated:
        return {}

    for path, name in repeated[:MAX_LISTED]:
        listener.warn(
            f"warning: {printable(path)} has several columns named {name!r}, and only one of them "
            "is counted. Give the columns different names, and count each one with --column."
        )
    if more := len(repeated[MAX_LISTED:]):
        listener.warn(f"warning: The column is also repeated in {plural(more, 'other file')}.")
    return {"repeated_columns": {without_secret(path): name for path, name in repeated}}


def _report_lfs_pointers(findings: Findings, listener: Listener) -> InputNotes:
    if not findings.lfs_pointers:
        return {}

    for warning in findings.lfs_warnings():
        listener.warn(f"warning: {warning}")
    return {"lfs_pointers": [without_secret(path) for path in sorted(findings.lfs_pointers)]}


def report_records(reading: Reading, found: RecordNotes | None, listener: Listener) -> InputNotes:
    """Show what was noticed while counting, and return it for the command's result.

    ``found`` is None if the notes were lost.
    """
    notes = InputNotes()
    if reading.by_field and found:
        notes |= {"records": found.records, "missing_values": found.missing}
        if found.missing:
            records, has = plural(found.records, "record"), "has" if found.missing == 1 else "have"
            listener.say(f"{found.missing:,} of {records} {has} no value for {reading.column!r}.")
    elif reading.by_field:
        notes |= {"records": None, "missing_values": None}
        listener.say(
            f"The number of records with no value for {reading.column!r} is unknown, because no "
            "reachable replica has it for every split. The word counts are not affected."
        )
    if quotes := sorted(found.quotes.items() if found else ()):
        notes["odd_quotes"] = {path: OddQuote(line=n, quoting=style) for path, (n, style) in quotes}
    for path, (line, quoting) in quotes[:MAX_LISTED]:
        listener.warn(f"warning: {path}: Line {line} {ODD_QUOTES[quoting]}")
    if more := len(quotes[MAX_LISTED:]):
        listener.warn(
            f"warning: There are also such quotes or escapes in {plural(more, 'other file')}."
        )
    return notes


def require_field(reading: Reading, findings: Findings, counted: RecordNotes | None = None) -> None:
    """Raise UsageError if no record has the chosen field.

    Planning only searches part of a large input, so call this again once it has been ``counted``.
    """
    if not findings.keys or findings.has_field or findings.has_column:
        return
    is_absent = 0 < counted.missing == counted.records if counted else not findings.may_have_field
    if is_absent:
        raise UsageError(
            f"No record has a value for {reading.column!r}. Choose the field to count with "
            f"--column. {_fields(findings)}"
        )


def _fields(findings: Findings) -> str:
    names = list(dict.fromkeys(repr(name) for keys in findings.keys.values() for name in keys))
    more = [f"{len(names) - MAX_FIELDS:,} more"] if len(names) > MAX_FIELDS else []
    return f"The first records have {format_list(names[:MAX_FIELDS] + more or ['no fields'])}."


def record_notes(outcomes: Iterable[Mapping[str, Any]]) -> RecordNotes | None:
    """Return a finished job's notes from the host that finished last, or None if none has them."""
    known = [outcome for outcome in outcomes if "notes" in outcome]
    latest = max(known, key=lambda outcome: (outcome["revision"], outcome["ended"]), default=None)
    return msgspec.convert(latest["notes"], RecordNotes) if latest else None


def _hint(findings: Findings) -> str:
    if findings.table:
        return (
            f"{printable(findings.table)} looks like a CSV file, but is counted as plain text. "
            "To count only its 'text' column, use --column text or --tokenizer tweets-csv."
        )
    if findings.json:
        return (
            f"{printable(findings.json)} looks like JSON, but is counted as plain text, including "
            "its keys and escapes. To count only one field of JSON Lines, use --column NAME."
        )
    if findings.other_table:
        return (
            f"{printable(findings.other_table)} looks like a CSV file, but is counted as plain "
            "text. To count only one of its columns, use --column NAME."
        )
    if findings.keys and not findings.has_field:
        return (
            f"The start of {printable(min(findings.keys))} has no value for the chosen "
            f"field. Check --column. {_fields(findings)}"
        )
    return ""


def _describe(rows: SkippedRows) -> str:
    parts = (
        (rows["title_rows"], "title row", "above the header"),
        (rows["empty_rows"], "empty row", "at the end"),
    )
    return " and ".join(f"{plural(count, noun)} {place}" for count, noun, place in parts if count)
