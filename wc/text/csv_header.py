"""Find the header of a CSV file, which is the first row that names the wanted column.

A row names the column if one of its cells has exactly that name or, failing that, the same name
apart from case and surrounding spaces. The header also determines:

- The separator, which is a comma, `;`, a tab or `|`. A line like `sep=;` may precede the header.
- The line ending, which is LF, CRLF or CR. A CRLF file may also contain lines that end in LF.
- Whether separators are followed by padding spaces, which are then ignored.

Any rows above the header are titles. Planning refuses a file if that is in doubt (csv_titles.py).
"""

import csv
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from wc.text.csv_quoting import unmask_text

# The default limit is only 128 KiB. We limit the length of whole records instead.
csv.field_size_limit(sys.maxsize)

COLUMN = "text"
SEPARATORS = ",;\t|"
#: The maximum number of rows above the header, not counting blank lines.
MOST_TITLES = 20
#: A header below titles must end within this many characters.
SEARCHED = 1 << 16
#: How many rows an error shows, so that the column names can be seen below a title.
_QUOTED_ROWS = 3

#: The start of a comment, and the remedy for JSON Lines that has comments or titles.
COMMENT = re.compile(r"#|//|/\*|--")
OTHER_LINES = (
    "JSON Lines cannot have comments or titles. Remove them with "
    r"`grep '^\s*{' FILE > FILE.jsonl`."
)

#: A line with any ending. Some programs write CRLF as \r\r\n. A final \r does not match, because it
#: could be the first half of a CRLF.
_LINE = re.compile(r"[^\r\n]*+(?:\r*+\n|\r++(?=[^\n]))")
_BLANK_LINES = re.compile(r"[ \t\r\n]*[\r\n]")
#: A line such as `sep=;`, which tells Excel the separator.
_SEPARATOR_LINE = re.compile(r'"?sep=([,;\t|])"?(?:\r*+\n|\r)')


class BadRecord(ValueError):
    """The file cannot be parsed as CSV or JSON Lines. The message gives the line and the problem.

    If one record is at fault, ``line`` is the line on which it starts, and ``problem`` is the part
    of the message that follows its position. Otherwise, ``line`` is 0.
    """

    def __init__(self, message: str, line: int = 0, problem: str = "") -> None:
        super().__init__(message)
        self.line = line
        self.problem = problem


class Layout(NamedTuple):
    """How a file's fields and records end. If ``padded``, spaces after a separator are ignored."""

    separator: str
    line_end: str
    padded: bool = False

    @property
    def newline(self) -> str:
        """The last character of every line ending."""
        return self.line_end[-1]

    @property
    def dialect(self) -> tuple[str, str, bool, bool]:
        """The layout in the form that the C parser takes."""
        return self.separator, self.newline, self.line_end == "\r\n", self.padded

    @property
    def filler(self) -> bytes:
        """The bytes that empty rows consist of."""
        return f"{self.separator} \t\r\n".encode()

    @property
    def gap(self) -> str:
        """The regular expression for what comes between two fields."""
        return re.escape(self.separator) + (" *+" if self.padded else "")


class Header(NamedTuple):
    """A CSV header, or a row that may be one.

    ``column`` is the index of the chosen column in ``names``. ``size`` is the number of characters
    from the start of the file to the end of the row. ``titles`` is the number of rows above it, not
    counting blank lines.
    """

    layout: Layout
    names: list[str]
    column: int
    size: int
    titles: int = 0

    @property
    def column_name(self) -> str:
        """The chosen column's name, as it is written in the file."""
        return self.names[self.column]

    @property
    def width(self) -> int:
        """The number of columns."""
        return len(self.names)

    def line(self, text: str) -> int:
        """Return the number of the line on which the row ends in the file's ``text``."""
        return len(_LINE.findall(text[: self.size].rstrip("\r\n") + "\n"))


def find_header(text: str, column: str = COLUMN, final: bool = False) -> Header | None:
    """Parse the header from the start of a file, or return None if more text is needed.

    ``final`` means that ``text`` is the whole file. Raises BadRecord if no row names the column.
    """
    if final:
        text += "\n"
    start, separators = separator_hint(text)

    titles: list[Header] = []
    while len(titles) <= MOST_TITLES:
        try:
            row = identify_row(text[:SEARCHED] if titles else text, start, separators, column)
        except EOFError:
            if titles and (final or len(text) >= SEARCHED):
                break
            return None

        matches = matching_columns(row, column)
        if len(matches) > 1:
            names = " and ".join(repr(row.names[index]) for index in matches)
            raise BadRecord(
                f"Line {row.line(text)} has several columns that could be {column!r}: {names}. "
                "Give the columns different names, or pass the exact name to --column."
            )
        if matches:
            return row._replace(column=matches[0], titles=len(titles))

        titles.append(row)
        start = row.size
    raise BadRecord(_no_column(text, titles, column))


def separator_hint(text: str) -> tuple[int, str]:
    """Return the length of a file's `sep=` line, if any, and the separators that it may use."""
    if hint := _SEPARATOR_LINE.match(text):
        return hint.end(), hint[1]
    return 0, SEPARATORS


def identify_row(text: str, start: int, separators: str, column: str) -> Header:
    """Read the row at ``start`` with the separator that best makes it name ``column``."""
    rows = []
    for separator in separators:
        row = _read_row(text, start, separator)
        if row.width > 1 and all(name.startswith(" ") for name in row.names[1:]):
            # Read it again, because a quote after the padding opens a quoted field.
            row = _read_row(text, start, separator, padded=True)
        if column in row.names:
            return row
        rows.append(row)

    for row in rows:
        if matching_columns(row, column):
            return row
    # With the wrong separator, a row would end at a line break in a quoted cell.
    return max(rows, key=lambda row: row.size)


def matching_columns(row: Header, column: str) -> list[int]:
    """Return the index of the first cell named ``column``, or else of each with a similar name."""
    if column in row.names:
        return [row.names.index(column)]
    wanted = column.strip().lower()
    return [index for index, name in enumerate(row.names) if name.strip().lower() == wanted]


def read_rows(text: str, start: int, layout: Layout, count: int) -> list[Header]:
    """Read up to ``count`` complete rows from ``start`` on."""
    rows: list[Header] = []
    with suppress(EOFError):
        while len(rows) < count:
            row = _read_row(text, start, layout.separator, layout.padded)
            rows.append(row)
            start = row.size
    return rows


def _read_row(text: str, start: int, separator: str, padded: bool = False) -> Header:
    """Read the next row that is not blank. Raises EOFError if the text ends first."""
    blank_lines = _BLANK_LINES.match(text, start)
    end = blank_lines.end() if blank_lines else start

    def lines() -> Iterator[str]:
        nonlocal end
        while line := _LINE.match(text, end):
            end = line.end()
            yield line[0]
        raise EOFError

    cells = next(csv.reader(lines(), delimiter=separator, skipinitialspace=padded))
    line_end = "\r\n" if text.endswith("\r\n", 0, end) else text[end - 1]
    names = [unmask_text(cell) for cell in cells]
    return Header(Layout(separator, line_end, padded), names, column=0, size=end)


def _no_column(text: str, rows: list[Header], column: str) -> str:
    """Explain that none of a file's first ``rows`` is the header, and quote a few of them."""
    lines = [row.layout.separator.join(row.names) for row in rows[:_QUOTED_ROWS]]
    if lines[0].lstrip().startswith(("{", "[")):
        return (
            f"Line {rows[0].line(text)} looks like JSON, but is not a valid JSON object. If the "
            "file is an array of objects, convert it to JSON Lines with "
            "`jq -c '.[]' FILE > FILE.jsonl`."
        )

    quoted_lines = ", then ".join(f"{line!r:.200}" for line in lines)
    return (
        f"There is no column named {column!r}. The file starts with {quoted_lines}. Choose the "
        "column to count with --column, or add a header if the file has none. The header can have "
        f"up to {MOST_TITLES} title rows above it."
    )
