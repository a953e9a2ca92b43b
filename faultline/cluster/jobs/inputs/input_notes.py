"""Tell the user which rows are skipped, and when the files may not be read as intended."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import TypedDict

import msgspec

from faultline_common.files.redaction import printable, without_secret
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener
from faultline_common.wording import plural
from wc.jobs.input_findings import Findings, RecordNotes, SkippedRows
from wc.jobs.job_options import Reading
from wc.protocol.job_progress import Outcome

#: How many files to list by name.
MAX_LISTED = 5
#: How many fields to list by name.
MAX_FIELDS = 50


class InputNotes(TypedDict, total=False):
    """Notes about a job's input. Each key is present only if there is something to report."""

    #: The title rows and empty rows that were ignored, by file.
    skipped_rows: dict[str, SkippedRows]
    #: The working directories of Spark or Hadoop, such as `_temporary`, whose files were left out.
    skipped_directories: list[str]
    #: The compressed files whose empty rows at the end, if any, are not in `skipped_rows`.
    unchecked_ends: list[str]
    #: A suggestion to use `--column`, or to check its value.
    hint: str
    #: The number of records, or None if it is unknown. Only present with `column`, unless the
    #: tokenizer is `tweets-csv`.
    records: int | None
    #: How many of the `records` have no value in the chosen column, or None if that is unknown.
    missing_values: int | None


def report(findings: Findings, listener: Listener) -> InputNotes:
    """Show what planning noticed about the files, and return it for the command's result."""
    notes = _report_skipped_rows(findings, listener)
    notes |= _report_skipped_directories(findings, listener)
    notes |= _report_unchecked_ends(findings, listener)

    if hint := _column_hint(findings):
        listener.say(hint)
        notes["hint"] = hint
    return notes


def _report_skipped_rows(findings: Findings, listener: Listener) -> InputNotes:
    skipped = sorted(findings.skipped.items())
    if not skipped:
        return {}

    for path, rows in skipped[:MAX_LISTED]:
        listener.say(f"{printable(path)}: skipped {_describe_skipped(rows)}")
    if len(skipped) > MAX_LISTED:
        other_files = plural(len(skipped) - MAX_LISTED, "other file")
        listener.say(f"Title rows or empty rows were also skipped in {other_files}.")
    return {"skipped_rows": {without_secret(path): rows for path, rows in skipped}}


def _report_skipped_directories(findings: Findings, listener: Listener) -> InputNotes:
    if not findings.uncommitted:
        return {}

    for message in findings.uncommitted_notes():
        listener.say(message)
    return {"skipped_directories": sorted(findings.uncommitted)}


def _report_unchecked_ends(findings: Findings, listener: Listener) -> InputNotes:
    paths = sorted(findings.unchecked)
    if not paths:
        return {}

    files_were = plural(len(paths), "compressed file was", "compressed files were")
    listener.say(f"{files_were} not checked for empty rows at the end. Any such rows are skipped.")
    return {"unchecked_ends": [without_secret(path) for path in paths]}


def report_records(
    reading: Reading, record_notes: RecordNotes | None, listener: Listener
) -> InputNotes:
    """Show what was noticed while counting, and return it for the command's result.

    ``record_notes`` is None if the notes were lost.
    """
    if not reading.by_field:
        return {}

    column = reading.column
    if record_notes is None:
        listener.say(
            f"The number of records with no value for {column!r} is unknown, because no reachable "
            "replica has it for every split. The word counts are not affected."
        )
        return {"records": None, "missing_values": None}

    missing = record_notes.missing
    if missing:
        records = plural(record_notes.records, "record")
        verb = "has" if missing == 1 else "have"
        listener.say(f"{missing:,} of {records} {verb} no value for {column!r}.")
    return {"records": record_notes.records, "missing_values": missing}


def is_field_unseen(findings: Findings) -> bool:
    """Return True if planning searched JSON Lines files, and found the chosen field in no file."""
    return bool(findings.keys) and not findings.has_field and not findings.has_column


def require_field(reading: Reading, findings: Findings, counted: RecordNotes | None = None) -> None:
    """Raise UsageError if no record has the chosen field.

    Planning only searches part of a large input. Call this function again when the job has
    finished, and pass its notes as ``counted``.
    """
    if not is_field_unseen(findings):
        return

    if counted is None:
        # The field may still occur in the parts of the files that were not searched.
        is_absent = not findings.may_have_field
    else:
        is_absent = counted.records > 0 and counted.missing == counted.records

    if is_absent:
        raise UsageError(
            f"No record has a value for {reading.column!r}. Choose the field to count with "
            f"--column. {_describe_fields(findings)}"
        )


def _describe_fields(findings: Findings) -> str:
    """Return a sentence that lists the fields at the start of the JSON Lines files."""
    fields = dict.fromkeys(chain.from_iterable(findings.keys.values()))
    names = [repr(field) for field in fields]
    if not names:
        return "The first records have no fields."

    if len(names) > MAX_FIELDS:
        names = [*names[:MAX_FIELDS], f"{len(names) - MAX_FIELDS:,} more"]
    return f"The first records have {format_list(names)}."


def latest_record_notes(outcomes: Iterable[Outcome]) -> RecordNotes | None:
    """Return a finished job's notes from the host that finished last, or None if none has them."""
    with_notes = [outcome for outcome in outcomes if outcome.notes is not None]
    if not with_notes:
        return None

    latest = max(with_notes, key=lambda outcome: (outcome.revision, outcome.ended))
    return msgspec.convert(latest.notes, RecordNotes)


def _column_hint(findings: Findings) -> str | None:
    """Suggest using or checking --column, or return None if the files do not call for it."""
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
            f"field. Check --column. {_describe_fields(findings)}"
        )
    return None


def _describe_skipped(rows: SkippedRows) -> str:
    parts = []
    if rows["title_rows"]:
        parts.append(f"{plural(rows['title_rows'], 'title row')} above the header")
    if rows["empty_rows"]:
        parts.append(f"{plural(rows['empty_rows'], 'empty row')} at the end")
    return " and ".join(parts)
