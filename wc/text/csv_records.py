"""Read one column from the records below a CSV header. The rules are in wc/text/tweets_csv.py."""

import csv
import io
import re
from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from wc.text import odd_quotes
from wc.text.csv_header import BadRecord, Header, Layout
from wc.text.csv_quoting import QUOTED_ESCAPE, QUOTED_FIELD
from wc.text.word_limit import LONGEST_WORD

#: The values that pandas reads as missing by default. This must match the C kernel.
MISSING = frozenset(
    b",#N/A,#N/A N/A,#NA,-1.#IND,-1.#QNAN,-NaN,-nan,1.#IND,1.#QNAN,"
    b"<NA>,N/A,NA,NULL,NaN,None,n/a,nan,null".split(b",")
)


class Consumed(NamedTuple):
    """How much of the data a fast path has read.

    ``size`` is in bytes. ``suspects`` is the number of records that may really be several rows,
    merged by stray quotes.
    """

    size: int = 0
    records: int = 0
    lines: int = 0
    suspects: int = 0


class Extracted(NamedTuple):
    """The values that a fast path has read, one per line, and how many of them are missing."""

    text: bytes = b""
    missing: int = 0
    consumed: Consumed = Consumed()


#: Counts or collects the values of any number of valid records at the start of the data. Python
#: reads the rest and reports any error.
FastPath = Callable[[bytes, Header], Consumed]
#: Returns True if the file with this header may have no quoted fields (wc/text/odd_quotes.py).
UnquotedTest = Callable[[Header], bool]
#: The remedy for errors that quotes can cause.
OTHER_QUOTING = (
    "If the file has stray quotes or backslash escapes, choose another --quoting, such as "
    "'escaped' for TSV from a database, or 'spark'."
)

#: Restores the characters that `_hide_from_csv` replaces.
_UNHIDE = bytes.maketrans(b"\xf5\xf6\xf7", b" \r\n")


def bad_record(line: int, problem: str) -> BadRecord:
    """Build the error for a record. ``problem`` completes a sentence about that record."""
    return BadRecord(f"The record on line {line} {problem}", line, problem)


class Records:
    """A parser for the records from ``line`` on, which keeps that number up to date for errors.

    See `ColumnReader` (wc/text/tweets_csv.py) for ``may_be_unquoted`` and ``verbatim``.
    """

    def __init__(
        self,
        header: Header,
        line: int,
        fast: FastPath | None = None,
        may_be_unquoted: UnquotedTest | None = None,
        verbatim: bool = False,
    ) -> None:
        self.line = line
        self._header = header
        self._fast = fast
        self._may_be_unquoted = cache(lambda: may_be_unquoted(header)) if may_be_unquoted else None
        self._verbatim = verbatim

    def read(self, data: bytes) -> tuple[list[bytes], int]:
        """Return the values of the complete records in ``data``, and their size in bytes.

        Values that the fast path has taken are left out. Raises BadRecord if a record has too
        many fields or an odd quote, or if a word is too long.
        """
        layout = self._header.layout
        if QUOTED_ESCAPE in data:
            data = _resolve_spark_escapes(data, layout)

        consumed = self._fast(data, self._header) if self._fast else Consumed()
        if self._may_hide_odd_quote(data, consumed):
            self._parse(data[: consumed.size])  # only to check the records
        else:
            self.line += consumed.lines

        end_of_lines = data.rfind(layout.newline.encode()) + 1
        values, size = self._parse(data[consumed.size : end_of_lines])
        if not self._verbatim:  # like pandas, turn missing values into "nan"
            values = [b"nan" if value in MISSING else value for value in values]
        return values, consumed.size + size

    def _may_hide_odd_quote(self, data: bytes, consumed: Consumed) -> bool:
        r"""Return True if the fast path may have passed over merged rows or an odd \".

        It stops at every other kind of odd quote.
        """
        if not self._may_be_unquoted or not consumed.size:
            return False
        if consumed.suspects and self._may_be_unquoted():
            return True
        if not odd_quotes.has_escaped_quote(data):
            return False
        return odd_quotes.regular_length(data, self._header.layout) < consumed.size

    def _parse(self, data: bytes) -> tuple[list[bytes], int]:
        """Return the values and the size of the complete records in some whole lines."""
        if not data:
            return [], 0
        layout = self._header.layout
        column = self._header.column
        width = self._header.width

        # In Latin-1, each byte is a character. The extra blank line is a row of its own, unless the
        # last record is incomplete. Either way, the row that includes it is not a record.
        hidden = _hide_from_csv(data, layout)
        lines = io.StringIO(hidden.decode("latin-1"), newline=layout.newline).readlines()
        reader = csv.reader(
            [*lines, ""], delimiter=layout.separator, skipinitialspace=layout.padded
        )
        regular_lines = self._count_regular_lines(data) if self._may_be_unquoted else len(lines)

        values = []
        start = 0  # the index of the row's first line
        for row in reader:
            end = reader.line_num
            if end > len(lines):
                break

            is_ordinary = len(row) == width and end == start + 1 and end <= regular_lines
            if not is_ordinary:
                problem = self._problem(row, lines[start:end], has_odd_quote=end > regular_lines)
                if problem:
                    raise bad_record(self.line + start, problem)

            is_blank = len(row) < 2 and not lines[start].strip(" \t\r\n\xf5\xf7")
            if not is_blank:
                value = row[column].encode("latin-1") if column < len(row) else b""
                if len(value) > LONGEST_WORD:
                    self._check_words(value, self.line + start)
                values.append(value)
            start = end

        self.line += start
        if hidden != data:
            values = [value.translate(_UNHIDE) for value in values]
        return values, len(data) - sum(map(len, lines[start:]))

    def _count_regular_lines(self, data: bytes) -> int:
        """Count the lines before the first field that has an odd quote."""
        layout = self._header.layout
        return data.count(layout.newline.encode(), 0, odd_quotes.regular_length(data, layout))

    def _problem(self, row: list[str], lines: list[str], has_odd_quote: bool) -> str:
        """Describe what is wrong with the record on these lines, or return ""."""
        if len(row) > self._header.width:
            return _too_many_fields(len(row), self._header.width, "".join(lines))
        if has_odd_quote:
            is_escaped = any('\\"' in line for line in lines)
            return odd_quotes.ESCAPED_QUOTE if is_escaped else odd_quotes.TEXT_AFTER_QUOTE

        if not self._may_be_unquoted or not row:
            return ""
        if odd_quotes.seems_merged(lines, len(row), self._header) and self._may_be_unquoted():
            return odd_quotes.MERGED
        return ""

    def _check_words(self, value: bytes, line: int) -> None:
        words = value.translate(_UNHIDE).split(b" ")
        if not self._verbatim and max(map(len, words)) > LONGEST_WORD:
            raise bad_record(line, f"contains a word longer than {LONGEST_WORD >> 20} MiB.")


def _resolve_spark_escapes(records: bytes, layout: Layout) -> bytes:
    r"""Make each masked \\ two backslashes again, except in a field that starts with a quote."""
    field_start = rf"\A|{layout.newline}|{layout.gap}"
    quoted_field = f"((?:{field_start}){QUOTED_FIELD}[^{layout.separator}{layout.newline}]*+)"
    parts = re.split(quoted_field.encode(), records)  # [other text, quoted field, other text, ...]
    parts[::2] = [part.replace(QUOTED_ESCAPE, b"\\") for part in parts[::2]]
    return b"".join(parts)


def _hide_from_csv(lines: bytes, layout: Layout) -> bytes:
    r"""Replace the text that `csv` would misread with bytes that never occur in UTF-8.

    `csv` ends a row at any \r or \n, but the labs' tweets have \r in unquoted fields. It would also
    take spaces at the start of a line for padding.
    """
    if layout.line_end == "\n":
        lines = lines.replace(b"\r", b"\xf6")
    elif layout.line_end == "\r":
        lines = lines.replace(b"\n", b"\xf7")
    else:
        lines = re.sub(rb"\r(?<!\r\r)\r*+(?!\n)", lambda run: b"\xf6" * len(run[0]), lines)

    if layout.padded:
        lines = re.sub(rb" (?<![^\r\n] )", b"\xf5", lines)
    return lines


def _too_many_fields(count: int, width: int, record: str) -> str:
    """Describe a record that is wider than the header, and suggest the likely remedies."""
    advice = [f"has {count} fields, but the header has {width}."]
    if width == 1:
        advice.append("For a TSV file with one column, add `sep=` and a tab as its first line.")
    elif count == width + 1:
        advice.append(
            "If every row starts with a row name, as in files from R, or ends with a separator, "
            "add a name for that column to the header."
        )
    if '"' in record or "\\" in record:
        advice.append(OTHER_QUOTING)
    return " ".join(advice)
