"""What planning and counting notice about files that can be counted."""

from __future__ import annotations

from typing import TypedDict

import msgspec

from faultline_common.files.redaction import printable
from faultline_common.files.user_paths import FILE
from faultline_common.wording import plural
from wc.protocol.decoding import decodable


class SkippedRows(TypedDict):
    """How many rows of a CSV file are ignored."""

    #: The number of rows above the header.
    title_rows: int
    #: The number of empty rows at the end of the file.
    empty_rows: int


class Findings(msgspec.Struct):
    """Facts that hosts collect while they check files, and send to the controller.

    - ``skipped``: the ignored rows of each CSV file that has any.
    - ``table``: a CSV file with a `text` column that is being counted as plain text, or "".
    - ``searched``: how many files have been checked for CSV and JSON.
    - ``unchecked``: compressed CSV files that were too large to search for empty rows at the end.
    - ``unpacked``: how many bytes have been decompressed in search of such rows.
    - ``json``: a JSON file that is being counted as plain text, or "".
    - ``has_field``: whether a record with the chosen field was found in a JSON Lines file.
    - ``keys``: until such a record is found, the fields at the start of a few of those files.
    - ``other_table``: like ``table``, but for a CSV file without a `text` column.
    - ``json_bytes``: how many bytes of JSON Lines have been searched for the field.
    - ``may_have_field``: whether some JSON Lines files were not searched to the end.
    - ``has_column``: whether any file is CSV, and therefore has the chosen column.
    - ``uncommitted``: the directories of Spark or Hadoop whose files were left out.
    - ``listed``: when the hosts started to list the files, as a Unix time, or 0 if it is unknown.
    """

    skipped: dict[str, SkippedRows] = msgspec.field(default_factory=dict)
    table: str = ""
    searched: int = 0
    unchecked: set[str] = msgspec.field(default_factory=set)
    unpacked: int = 0
    json: str = ""
    has_field: bool = False
    keys: dict[str, list[str]] = msgspec.field(default_factory=dict)
    other_table: str = ""
    json_bytes: int = 0
    may_have_field: bool = False
    has_column: bool = False
    uncommitted: set[str] = msgspec.field(default_factory=set)
    listed: float = 0

    def about(self, paths: set[str]) -> Findings:
        """Return the findings that concern the given files."""
        # Findings refer to a local file by its path, even if it was given as a file:// URL.
        paths = {path.removeprefix(FILE) for path in paths}

        skipped = {path: rows for path, rows in self.skipped.items() if path in paths}
        return Findings(
            skipped=skipped,
            table=self.table if self.table in paths else "",
            unchecked=self.unchecked & paths,
            json=self.json if self.json in paths else "",
            other_table=self.other_table if self.other_table in paths else "",
            uncommitted=self.uncommitted,
        )

    def uncommitted_notes(self) -> list[str]:
        """Return a message about the ``uncommitted`` directories, if there are any."""
        if not self.uncommitted:
            return []

        directories = printable(min(self.uncommitted))
        if more := len(self.uncommitted) - 1:
            directories += f" and {plural(more, 'similar directory', 'similar directories')}"
        return [
            f"Skipped the working files of Spark or Hadoop in {directories}. To count them, name "
            "the directory in --input."
        ]

    def merge(self, other: Findings) -> None:
        """Add another host's findings."""
        self.skipped |= other.skipped
        self.unchecked |= other.unchecked
        self.has_column |= other.has_column
        self.uncommitted |= other.uncommitted
        self._merge_field_search(other)

        # One example of each is enough, so keep the first.
        self.table = self.table or other.table
        self.json = self.json or other.json
        self.other_table = self.other_table or other.other_table

        # `listed` is when a host started to list files, or 0 if unknown. Keep the earliest time.
        known_times = [listed for listed in (self.listed, other.listed) if listed]
        self.listed = min(known_times, default=other.listed)

    def _merge_field_search(self, other: Findings) -> None:
        """Add the result of a host's search for the chosen field in JSON Lines files."""
        self.has_field |= other.has_field
        self.keys |= other.keys
        self.json_bytes += other.json_bytes
        self.may_have_field |= other.may_have_field


@decodable
class RecordNotes(msgspec.Struct, omit_defaults=True):
    """The number of records in one or more splits, and how many of them have no value.

    With tweets-csv, which counts a missing value as a word, the numbers only cover JSON Lines.
    """

    records: int = 0
    missing: int = 0

    def add(self, other: RecordNotes) -> None:
        self.records += other.records
        self.missing += other.missing
