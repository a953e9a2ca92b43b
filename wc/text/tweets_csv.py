r"""Tokenize the `text` column of a CSV file of tweets, matching the pandas C parser.

This is equivalent to calling `text.split(" ")` on each value in `pandas.read_csv(file,
lineterminator="\n")["text"]`. Two consecutive spaces produce an empty word, and a newline or \r
inside a quoted field remains part of its word. A field that is absent or listed in `MISSING`
becomes the word "nan".

Like pandas:
- A quote only starts a quoted section if it is the first character of a field. Text between the
  closing quote and the delimiter is kept unchanged.
- Lines that are empty or contain only spaces and tabs are skipped.
- A byte order mark before the header is dropped.

Unlike pandas:
- The separator and line ending are detected from the header (wc/text/csv_header.py). \r is an
  ordinary character unless it is part of a line ending.
- Numeric and boolean columns are not reformatted, so `1.50` stays `1.50`.
- It is an error for the first record to have more fields than the header. In that case, pandas
  would use the leading columns as an index and shift the names.
"""

import re
from collections.abc import Callable

from wc.text.csv_header import COLUMN, BadRecord, Header, find_header
from wc.text.word_limit import LONGEST_WORD, is_too_long

#: The maximum length of a record or header, in characters.
LONGEST_RECORD = 4 * LONGEST_WORD
# The values that pandas reads as missing by default.
MISSING = frozenset(
    {"", "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN"}
    | {"<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null"}
)


class Tweets:
    """An incremental tokenizer for a CSV file. Input must start at the beginning of the file."""

    def __init__(self, find: Callable[[str], Header | None] = find_header) -> None:
        self._find = find
        self._rest: list[str] = []  # unparsed text, starting at a record or blank line
        self._size = 0  # characters in `_rest`
        self._enough = 0  # parse `_rest` again once it reaches this size
        self._first = True  # no text has been fed yet, so a byte order mark may follow
        self._line = 1  # the 1-based line number where `_rest` starts
        self._record = 0  # number of records read, including the header
        self._header: Header | None = None
        self._records = re.compile("")  # set by Layout.records once the header is known

    def feed(self, text: str) -> list[str]:
        """Consume text and return the words from any completed records.

        Raises BadRecord if the CSV is malformed, or if a record or word is too long.
        """
        if self._first and text:
            self._first = False
            text = text.removeprefix("\ufeff")
        self._rest.append(text)
        self._size += len(text)
        return self._read() if self._size >= self._enough else []

    def finish(self) -> list[str]:
        """Return the words from the remaining records, or raise BadRecord.

        The last record does not need a trailing newline.
        """
        words = self._read()
        self._rest.append(self._header.layout.newline if self._header else "\n")
        words += self._read()
        if "".join(self._rest).strip(" \t\r\n"):
            raise BadRecord(f"{self._place()} is missing a closing quote.")
        if self._header is None:
            raise BadRecord(
                f"The file has no header. Add a header row with a column named {COLUMN!r}."
            )
        return words

    def _read(self) -> list[str]:
        text = "".join(self._rest)
        self._keep(text)
        if self._header is None:
            self._header = self._find(text)
            if self._header is None:
                self._check_record_length()
                return []
            layout, names, column, size = self._header
            self._records = layout.records(column, len(names))
            self._line += text.count(layout.newline, 0, size)
            self._record = 1
            text = text[size:]
        layout = self._header.layout
        records = self._records.findall(text)
        rest = records.pop()[2] if records and records[-1][2] else ""
        self._keep(rest)
        self._line += text.count(layout.newline, 0, len(text) - len(rest))
        self._record += len(records)
        if record := layout.record.match(rest):
            fields, width = len(layout.fields(record[1])), len(self._header.names)
            raise BadRecord(f"{self._place()} has {fields} fields, but the header has {width}.")
        self._check_record_length()
        values = [within.replace('""', '"') + behind for within, behind, _ in records]
        texts = ["nan" if value in MISSING else value for value in values]
        for number, value in enumerate(texts, self._record - len(texts) + 1):
            if len(value) > LONGEST_WORD // 4 and any(map(is_too_long, value.split(" "))):
                raise BadRecord(
                    f"Record {number} contains a word longer than {LONGEST_WORD >> 20} MiB."
                )
        return " ".join(texts).split(" ") if texts else []

    def _check_record_length(self) -> None:
        """Raise BadRecord if the incomplete record is already too long."""
        if self._size > LONGEST_RECORD:
            raise BadRecord(
                f"{self._place()} is longer than {LONGEST_RECORD >> 20} million characters. "
                "Check for a missing closing quote."
            )

    def _keep(self, rest: str) -> None:
        """Buffer unparsed text, and postpone parsing until the buffer has doubled in size.

        This avoids quadratic time when a long record arrives in many chunks.
        """
        self._rest = [rest]
        self._size, self._enough = len(rest), 2 * len(rest)

    def _place(self) -> str:
        """Describe the position of the next record for use in an error message."""
        line = self._line
        if self._header:
            layout = self._header.layout
            blank = layout.blank.match("".join(self._rest))
            line += blank[0].count(layout.newline) if blank else 0
        return f"Record {self._record + 1} (starting on line {line})"
