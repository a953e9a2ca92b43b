r"""The `text` column of a CSV file of tweets, as pandas' C parser reads it.

The words are those of `text.split(" ")` for each value of
`pandas.read_csv(file, lineterminator="\n")["text"]`: two spaces in a row give the empty word,
a newline or \r within a quoted field stays in its word, and a missing value is the word "nan".
A value is missing if its field is, or if it is one of `MISSING`.

Like pandas:
- A quote is special only as a field's first character, and until it is closed. Text between the
  closing quote and the delimiter is kept unchanged.
- A line that is empty, or has only blanks and tabs, is no record.
- A byte order mark before the header is dropped.

Unlike pandas:
- The header shows the separator and the line end (wc/text/csv_header.py). \r is an ordinary
  character where it does not belong to a line end.
- A column of only numbers or booleans is not converted and written back (`1.50` stays `1.50`).
- A first record with more fields than the header is an error; pandas would take its first columns
  as an index and shift the names.
"""

import re
from collections.abc import Callable

from wc.text.csv_header import COLUMN, BadRecord, Header, find_header
from wc.text.word_limit import LONGEST_WORD, is_too_long

#: Maximum number of characters of a record or of the header.
LONGEST_RECORD = 4 * LONGEST_WORD
# The values that pandas reads as missing by default.
MISSING = frozenset(
    {"", "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN"}
    | {"<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null"}
)


class Tweets:
    """The state of reading one file: text is fed from the first character on, words come out."""

    def __init__(self, find: Callable[[str], Header | None] = find_header) -> None:
        self._find = find
        self._rest: list[str] = []  # text that is not read yet; it begins with a record or blanks
        self._size = 0  # characters in `_rest`
        self._enough = 0  # size from which `_rest` is read again
        self._first = True  # nothing was fed yet: a byte order mark may follow
        self._line = 1  # the line at which `_rest` begins, counted from 1
        self._record = 0  # number of records read; the header is record 1
        self._header: Header | None = None
        self._records = re.compile("")  # see Layout.records; valid if there is a header

    def feed(self, text: str) -> list[str]:
        """Return the words of the records that `text` completes. Raises BadRecord."""
        if self._first and text:
            self._first = False
            text = text.removeprefix("\ufeff")
        self._rest.append(text)
        self._size += len(text)
        return self._read() if self._size >= self._enough else []

    def finish(self) -> list[str]:
        """Return the words of the remaining records. The last one needs no newline.

        Raises BadRecord.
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
                self._require_end_soon()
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
        self._require_end_soon()
        values = [within.replace('""', '"') + behind for within, behind, _ in records]
        texts = ["nan" if value in MISSING else value for value in values]
        for number, value in enumerate(texts, self._record - len(texts) + 1):
            if len(value) > LONGEST_WORD // 4 and any(map(is_too_long, value.split(" "))):
                raise BadRecord(
                    f"Record {number} contains a word longer than {LONGEST_WORD >> 20} MiB."
                )
        return " ".join(texts).split(" ") if texts else []

    def _require_end_soon(self) -> None:
        """Raise BadRecord if the incomplete record is already too long."""
        if self._size > LONGEST_RECORD:
            raise BadRecord(
                f"{self._place()} is longer than {LONGEST_RECORD >> 20} million characters. "
                "Check for a missing closing quote."
            )

    def _keep(self, rest: str) -> None:
        """Keep the text, and read it again when its size has doubled.

        So the time for a long record in many pieces grows with its length, not with its square.
        """
        self._rest = [rest]
        self._size, self._enough = len(rest), 2 * len(rest)

    def _place(self) -> str:
        """Describe the first unread record: its number and its line."""
        line = self._line
        if self._header:
            layout = self._header.layout
            blank = layout.blank.match("".join(self._rest))
            line += blank[0].count(layout.newline) if blank else 0
        return f"Record {self._record + 1} (starting on line {line})"
