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
#: What a blank line consists of, after those replacements.
_WHITESPACE = " \t\r\n\xf5\xf7"


def bad_record(line: int, problem: str) -> BadRecord:
    """Build the error for a record. ``problem`` completes a sentence about that record."""
    return BadRecord(f"The record on line {line} {problem}", line, problem)


@cache
def record_pattern(layout: Layout) -> re.Pattern[bytes]:
    """Return a regular expression that finds the end of the next record, skipping blank lines."""
    spaces = " \t\n".replace(layout.separator, "").replace(layout.newline, "")
    line_end = r"\r*+\n" if layout.line_end == "\r\n" else layout.newline
    blank_lines = f"(?>(?:[{spaces}]*+{line_end})*)"

    field = f'(?:{QUOTED_FIELD}|(?!"))[^{layout.separator}{layout.newline}]*+'
    return re.compile(f"{blank_lines}{field}(?:{layout.gap}{field})*{layout.newline}".encode())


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
        layout = self._header.layout
        column = self._header.column
        width = self._header.width
        data = _without_long_record(data, layout)

        regular_size = odd_quotes.regular_length(data, layout) if self._may_be_unquoted else None
        regular_lines = data.count(layout.newline.encode(), 0, regular_size)
        may_have_long_word = len(data) > LONGEST_WORD and not self._verbatim

        # In Latin-1, each byte is a character. The extra line is an empty row, or else part of an
        # incomplete record. Either way, the row that includes it is left out.
        hidden = _hide_from_csv(data, layout)
        lines = io.StringIO(hidden.decode("latin-1"), newline=layout.newline).readlines()
        rows = csv.reader([*lines, ""], delimiter=layout.separator, skipinitialspace=layout.padded)

        values = []
        start = 0  # the index of the row's first line
        for row in rows:
            end = rows.line_num
            is_one_regular_line = start + 1 == end and end <= regular_lines
            has_every_field = len(row) == width and width > 1
            if is_one_regular_line and has_every_field and not may_have_long_word:
                values.append(row[column].encode("latin-1"))
            elif end > len(lines):  # this row includes the extra line
                break
            elif len(row) > 1 or lines[start].strip(_WHITESPACE):
                value = row[column].encode("latin-1") if column < len(row) else b""
                if may_have_long_word:
                    _check_word_length(value, self.line + start)
                problem = self._problem(row, lines[start:end], has_odd_quote=end > regular_lines)
                if problem:
                    raise bad_record(self.line + start, problem)
                values.append(value)
            start = end

        self.line += start
        if hidden != data:
            values = [value.translate(_UNHIDE) for value in values]
        return values, len(data) - sum(map(len, lines[start:]))

    def _problem(self, row: list[str], lines: list[str], has_odd_quote: bool) -> str:
        """Describe what is wrong with the record on these lines, or return ""."""
        if len(row) > self._header.width:
            return _too_many_fields(len(row), self._header.width, "".join(lines))
        if not self._may_be_unquoted:
            return ""

        if has_odd_quote:
            is_escaped = any('\\"' in line for line in lines)
            return odd_quotes.ESCAPED_QUOTE if is_escaped else odd_quotes.TEXT_AFTER_QUOTE
        if odd_quotes.seems_merged(lines, len(row), self._header) and self._may_be_unquoted():
            return odd_quotes.MERGED
        return ""


def _without_long_record(data: bytes, layout: Layout) -> bytes:
    """Drop the first record and what follows if it has a quote and is still incomplete."""
    if record_pattern(layout).match(data) or b'"' not in data:
        return data
    first_quote = data.index(b'"')
    return data[: data.rfind(layout.newline.encode(), 0, first_quote) + 1]


def _check_word_length(value: bytes, line: int) -> None:
    words = value.translate(_UNHIDE).split(b" ")
    if max(map(len, words)) > LONGEST_WORD:
        raise bad_record(line, f"contains a word longer than {LONGEST_WORD >> 20} MiB.")


def _resolve_spark_escapes(records: bytes, layout: Layout) -> bytes:
    r"""Make each masked \\ two backslashes again, except in a field that starts with a quote."""
    text = f"[^{layout.separator}{layout.newline}]*+"
    text_without_escape = rf"[^{layout.separator}{layout.newline}\x{QUOTED_ESCAPE.hex()}]*+"
    field = f"(?:{QUOTED_FIELD}{text}|{text_without_escape})(?:{layout.gap}|{layout.newline})"
    return re.sub(
        f"((?>(?:{field})*))({text})".encode(),
        lambda match: match[1] + match[2].replace(QUOTED_ESCAPE, b"\\"),
        records,
    )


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
