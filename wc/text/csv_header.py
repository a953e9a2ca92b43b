"""Read a CSV header to find the column of tweets and the grammar of the file's records.

The header is the first non-blank line, unless there are title rows (wc/text/csv_titles.py). It
determines:

- The separator, which is a comma, `;`, a tab or `|`. A line like `sep=;` may precede the header.
- The line ending, which is LF, CRLF or CR. A CRLF file may also contain lines that end in LF.
- Whether separators are followed by padding spaces, which are then ignored.
- The column, which is the first one with the requested name (`text` by default). Failing that,
  exactly one column must have that name when case and surrounding spaces are ignored.
"""

from __future__ import annotations

import re
from functools import cache
from typing import NamedTuple

from wc.text.csv_quoting import unmask_text

COLUMN = "text"
SEPARATORS = ",;\t|"
#: Maps each line ending to a pattern for it and a pattern for an unquoted field. The "" entry
#: accepts any ending except a final \r, which could be the first half of a CRLF. Some programs
#: write CRLF as \r\r\n.
_LINE_ENDS = {
    "\n": (r"\n", r"[^{0}\n]*+"),
    "\r\n": (r"\r*+\n", r"[^{0}\r\n]*+(?>(?:\r++(?=[^\r\n])[^{0}\r\n]*+)*)"),
    "\r": (r"\r", r"[^{0}\r]*+"),
    "": (r"(?:\r*+\n|\r++(?=[^\n]))", r"[^{0}\r\n]*+"),
}

#: The start of a comment, and the remedy for JSON Lines that has comments or titles.
COMMENT = re.compile(r"#|//|/\*|--")
OTHER_LINES = (
    "JSON Lines cannot have comments or titles. Remove them with "
    r"`grep '^\s*{' FILE > FILE.jsonl`."
)


class BadRecord(ValueError):
    """The file cannot be parsed as CSV or JSON Lines. The message gives the line and the problem.

    If one record is at fault, ``line`` is the line on which it starts, and ``problem`` is the part
    of the message that follows its position. Otherwise, ``line`` is 0.
    """

    def __init__(self, message: str, line: int = 0, problem: str = "") -> None:
        super().__init__(message)
        self.line, self.problem = line, problem


class Layout:
    """Regular expressions for parsing CSV records with a given separator and line ending.

    If ``padded`` is True, spaces after a separator are ignored. The patterns never backtrack, so
    matching takes linear time on any input. They use (?>(?:...)*) instead of (?:...)*+ to avoid a
    Python 3.11.2 bug with groups that can fail partway through.
    """

    def __init__(self, separator: str, line_end: str, padded: bool = False) -> None:
        self.separator, self.line_end, self.padded = separator, line_end, padded
        self.newline = line_end[-1:]
        """The last character of every line ending."""
        self.dialect = separator, self.newline, line_end == "\r\n", padded
        """The layout in the form that the C parser takes."""
        self.filler = f"{separator} \t\r\n".encode()
        """The bytes that empty rows consist of."""
        end, bare = _LINE_ENDS[line_end]
        bare = bare.format(separator)
        blank = "".join({" ", "\t", "\n" if line_end == "\r" else " "} - {separator})
        self._end = end
        self._blank_lines = rf"(?>(?:[{blank}]*+{end})*)"
        self._next = re.escape(separator) + (" *+" if padded else "")
        # Capture a field's quoted text and any unquoted text that follows. Either may be empty.
        self._parts = rf'(?:"([^"]*+(?:""[^"]*+)*+)"|(?!"))({bare})'
        self._field = rf'(?:"[^"]*+(?:""[^"]*+)*+"|(?!")){bare}'
        self._next_field = re.compile(f"{self._parts}(?:{self._next}|{end})")
        self.blank = re.compile(self._blank_lines.encode())
        self.record = re.compile(
            f"{self._blank_lines}({self._field}(?:{self._next}{self._field})*{end})"
        )
        """Matches a record or header, including its line ending and any preceding blank lines."""

    def fields(self, record: str) -> list[str]:
        """Split a record into fields. The record must include its line ending."""
        parts = self._next_field.findall(record)
        return [within.replace('""', '"') + behind for within, behind in parts]

    def records(self, column: int, width: int) -> re.Pattern[bytes]:
        """Return a regular expression that matches the next record, skipping blank lines.

        The record can have up to ``width`` fields. For the field at index ``column``, group 1
        captures the quoted part and group 2 captures the unquoted part. If no record matches, group
        3 captures the rest of the text.
        """
        field, sign = self._field, self._next
        rest = f"(?:{sign}{field}){{0,{width - column - 1}}}"
        whole = f"(?:{field}{sign}){{{column}}}{self._parts}{rest}"
        short = f"{field}(?:{sign}{field}){{0,{column - 1}}}" if column else "(?!)"
        return re.compile(rf"{self._blank_lines}(?:{whole}|{short}){self._end}|([\s\S]+)".encode())


class Header(NamedTuple):
    """A parsed CSV header.

    ``column`` is the index of the chosen column in ``names``. ``size`` is the number of characters
    from the start of the file to the end of the header line. ``titles`` is the number of rows above
    the header, not counting blank lines.
    """

    layout: Layout
    names: list[str]
    column: int
    size: int
    titles: int = 0

    @property
    def repeats_column(self) -> bool:
        """Whether another column has the chosen column's name, ignoring surrounding spaces."""
        names = [name.strip() for name in self.names]
        return names.count(names[self.column]) > 1

    def line(self, text: str) -> int:
        """Return the number of the line on which the header ends in the file's ``text``."""
        return len(_lines(text[: self.size].rstrip("\r\n")))


layout_for = cache(Layout)
_SEPARATOR_LINE = re.compile(r'"?sep=([,;\t|])"?(?:\r*+\n|\r)')


def find_header(text: str, column: str = COLUMN) -> Header | None:
    """Parse the first row of a file as its header, or return None if more text is needed.

    Raises BadRecord if the column is missing or ambiguous.
    """
    start, separators = separator_hint(text)
    found = readings(text, start, separators, column)
    if found is None:
        return None
    if not found:
        raise BadRecord(no_column(text, start, column))
    return only_reading(text, found, column)


def find_plain_header(text: str, column: str = COLUMN) -> Header | None:
    """Like ``find_header``, but follow the stricter rules of tokenizer version 1.

    The file must use commas and LF line endings, and the column's name must match exactly.
    """
    plain = layout_for(",", "\n")
    if not (line := plain.record.match(text)):
        return None
    names = plain.fields(line[1])
    if column not in names:
        raise BadRecord(f"There is no column named {column!r}. The columns are {names!r:.200}.")
    return Header(plain, names, names.index(column), line.end())


def separator_hint(text: str) -> tuple[int, str]:
    """Return the length of a file's `sep=` line, if any, and the separators that it may use."""
    hint = _SEPARATOR_LINE.match(text)
    return (hint.end(), hint[1]) if hint else (0, SEPARATORS)


def readings(text: str, start: int, separators: str, column: str) -> list[Header] | None:
    """Return a header for each cell of the row at ``start`` that could be the requested column.

    Returns None if the row is incomplete.
    """
    similar: list[Header] = []
    wanted = column.strip().lower()
    for separator in separators:
        found = _read_line(text, start, separator)
        if found is None:
            return None
        if column in found.names:
            return [found._replace(column=found.names.index(column))]
        indexes = [n for n, name in enumerate(found.names) if name.strip().lower() == wanted]
        similar = similar or [found._replace(column=index) for index in indexes]
    return similar


def only_reading(text: str, found: list[Header], column: str) -> Header:
    """Return the only header in ``found``. Raises BadRecord if there are several."""
    if len(found) > 1:
        names = " and ".join(repr(header.names[header.column]) for header in found)
        remedy = "Pass the exact name to --column."
        if any(header.repeats_column for header in found):
            remedy = "Give the columns different names, and choose one with --column."
        raise BadRecord(
            f"Line {found[0].line(text)} has several columns that could be {column!r}: {names}. "
            f"{remedy}"
        )
    return found[0]


def _read_line(text: str, start: int, separator: str, padded: bool = False) -> Header | None:
    """Parse the first line as a CSV header. Return None if the line is incomplete."""
    any_end = layout_for(separator, "", padded)
    line = any_end.record.match(text, start)
    if line is None:
        return None
    content = line[1].rstrip("\r\n")
    names = [*map(unmask_text, any_end.fields(content + "\n"))]
    if not padded and names[1:] and all(name.startswith(" ") for name in names[1:]):
        return _read_line(text, start, separator, padded=True)
    end = line[1][len(content) :]
    line_end = "\r" if "\n" not in end else end[-2:]
    return Header(layout_for(separator, line_end, padded), names, 0, line.end())


def no_column(text: str, start: int, column: str, note: str = "") -> str:
    """Explain that the first row lacks the column. ``note`` is added unless the file is JSON."""
    blank = " " if separator_hint(text)[1] == "\t" else " \t"
    lines = enumerate(_lines(text), 1)
    number, line = next((n, line) for n, line in lines if n > (start > 0) and line.strip(blank))
    if line.lstrip().startswith(("{", "[")):
        return (
            f"Line {number} looks like JSON, but is not a valid JSON object. If the file is an "
            "array of objects, convert it to JSON Lines with `jq -c '.[]' FILE > FILE.jsonl`."
        )
    return (
        f"Line {number} ({shown(line)}) has no column named {column!r}. Choose the column to "
        f"count with --column, or add a header if the file has none.{note}"
    )


def shown(line: str) -> str:
    """Quote a line for an error message, as it is written in the file."""
    return repr(unmask_text(line, as_written=True))[:200]


def _lines(text: str) -> list[str]:
    return re.split(r"(?<!\r)\r*+\n|\r", text)


def names_in(line: str) -> list[str]:
    """Split a line into candidate column names, using any supported separator."""
    return [name.strip(' "') for name in re.split(f"[{SEPARATORS}]", line)]
