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
#: Stands for any line ending, while a file's own is not known yet.
ANY_LINE_END = ""
#: The pattern for each line ending. Some programs write CRLF as \r\r\n.
LINE_END_PATTERNS = {
    "\n": r"\n",
    "\r\n": r"\r*+\n",
    "\r": r"\r",
    # This does not match a final \r, which could be the first half of a CRLF.
    ANY_LINE_END: r"(?:\r*+\n|\r++(?=[^\n]))",
}
#: For each line ending, the pattern for unquoted text. {0} stands for the separator.
_UNQUOTED_PATTERNS = {
    "\n": r"[^{0}\n]*+",
    "\r\n": r"[^{0}\r\n]*+(?>(?:\r++(?=[^\r\n])[^{0}\r\n]*+)*)",  # a \r is text unless \n follows
    "\r": r"[^{0}\r]*+",
    ANY_LINE_END: r"[^{0}\r\n]*+",
}
#: The pattern for the text between a field's quotes, in which any quote is doubled.
QUOTED_TEXT = r'[^"]*+(?:""[^"]*+)*+'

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
        self.line = line
        self.problem = problem


class Layout:
    """Regular expressions for parsing CSV records with a given separator and line ending.

    If ``padded`` is True, spaces after a separator are ignored. The patterns never backtrack, so
    matching takes linear time on any input. They use (?>(?:...)*) instead of (?:...)*+ to avoid a
    Python 3.11.2 bug with groups that can fail partway through.
    """

    def __init__(self, separator: str, line_end: str, padded: bool = False) -> None:
        self.separator = separator
        self.line_end = line_end
        self.padded = padded

        #: The last character of every line ending.
        self.newline = line_end[-1:]
        #: The layout in the form that the C parser takes.
        self.dialect = (separator, self.newline, line_end == "\r\n", padded)
        #: The bytes that empty rows consist of.
        self.filler = f"{separator} \t\r\n".encode()

        #: The pattern for what comes between two fields.
        self.gap = re.escape(separator) + (" *+" if padded else "")
        self._end = LINE_END_PATTERNS[line_end]
        self._blank_lines = _blank_lines_pattern(separator, line_end)
        self._field = _field_pattern(separator, line_end)
        self._captured_field = _field_pattern(separator, line_end, capture=True)
        fields = f"{self._field}(?:{self.gap}{self._field})*"

        #: Skips blank lines, and captures a record or header with its line ending as "text".
        self.record = re.compile(f"{self._blank_lines}(?P<text>{fields}{self._end})")
        #: Matches any number of blank lines.
        self.blank = re.compile(self._blank_lines.encode())
        self._next_field = re.compile(f"{self._captured_field}(?:{self.gap}|{self._end})")

    @property
    def record_in_bytes(self) -> re.Pattern[bytes]:
        """Like ``record``, for data that has not been decoded."""
        return re.compile(self.record.pattern.encode())

    def fields(self, record: str) -> list[str]:
        """Split a record into fields. The record must include its line ending."""
        parts = self._next_field.findall(record)
        return [quoted.replace('""', '"') + unquoted for quoted, unquoted in parts]

    def records(self, column: int, width: int) -> re.Pattern[bytes]:
        """Return a regular expression that matches the next record, skipping blank lines.

        The record can have up to ``width`` fields. For the field at index ``column``, group 1
        captures the quoted part and group 2 captures the unquoted part. If no record matches, group
        3 captures the rest of the text. For example, column 1 of `7,"a b"c,x` gives `a b` and `c`.
        """
        fields_before = _repeated(self._field + self.gap, minimum=column, maximum=column)
        fields_after = _repeated(self.gap + self._field, maximum=width - column - 1)
        record = fields_before + self._captured_field + fields_after

        if column > 0:  # A record may also end before the column.
            short_record = self._field + _repeated(self.gap + self._field, maximum=column - 1)
            record = f"{record}|{short_record}"

        remaining_text = r"([\s\S]+)"
        return re.compile(f"{self._blank_lines}(?:{record}){self._end}|{remaining_text}".encode())


def _repeated(pattern: str, *, minimum: int = 0, maximum: int) -> str:
    return f"(?:{pattern}){{{minimum},{maximum}}}"


def _field_pattern(separator: str, line_end: str, *, capture: bool = False) -> str:
    """Return the pattern for a field, which is an optional quoted part and then unquoted text.

    With ``capture``, each of the two parts is a group. Either may be empty.
    """
    unquoted = _UNQUOTED_PATTERNS[line_end].format(separator)
    if capture:
        return f'(?:"({QUOTED_TEXT})"|(?!"))({unquoted})'
    return f'(?:"{QUOTED_TEXT}"|(?!")){unquoted}'


def _blank_lines_pattern(separator: str, line_end: str) -> str:
    """Return the pattern for any number of lines that have nothing but whitespace."""
    whitespace = " \t\n" if line_end == "\r" else " \t"
    whitespace = whitespace.replace(separator, "")  # in TSV, a tab makes the line a record
    return f"(?>(?:[{whitespace}]*+{LINE_END_PATTERNS[line_end]})*)"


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
    def column_name(self) -> str:
        """The chosen column's name, as it is written in the file."""
        return self.names[self.column]

    @property
    def width(self) -> int:
        """The number of columns."""
        return len(self.names)

    @property
    def repeats_column(self) -> bool:
        """Whether another column has the chosen column's name, ignoring surrounding spaces."""
        names = [name.strip() for name in self.names]
        return names.count(names[self.column]) > 1

    def line(self, text: str) -> int:
        """Return the number of the line on which the header ends in the file's ``text``."""
        return len(_lines(text[: self.size].rstrip("\r\n")))


layout_for = cache(Layout)
#: A line such as `sep=;`, which tells Excel the separator.
_SEPARATOR_LINE = re.compile(r'"?sep=([,;\t|])"?(?:\r*+\n|\r)')


def separator_hint(text: str) -> tuple[int, str]:
    """Return the length of a file's `sep=` line, if any, and the separators that it may use."""
    if hint := _SEPARATOR_LINE.match(text):
        return hint.end(), hint[1]
    return 0, SEPARATORS


def readings(text: str, start: int, separators: str, column: str) -> list[Header] | None:
    """Parse the row at ``start``, and return a Header for each cell that could be ``column``.

    Each separator is tried in turn, and a cell with the exact name wins. If there is no such cell,
    we use the first separator that gives similar names. For example, looking for "text" in the row
    `id;Text;TEXT` gives two headers.

    Returns an empty list if no cell matches, or None if the row is incomplete.
    """
    similar: list[Header] = []
    for separator in separators:
        row = _read_line(text, start, separator)
        if row is None:
            return None
        if column in row.names:
            return [row._replace(column=row.names.index(column))]
        if not similar:
            similar = _similar_columns(row, column)
    return similar


def _similar_columns(row: Header, column: str) -> list[Header]:
    """Return a header for each cell that matches ``column``, ignoring case and outer spaces."""
    wanted = column.strip().lower()
    return [
        row._replace(column=index)
        for index, name in enumerate(row.names)
        if name.strip().lower() == wanted
    ]


def only_reading(text: str, headers: list[Header], column: str) -> Header:
    """Return the only one of the ``headers``. Raises BadRecord if there are several."""
    first, *others = headers
    if not others:
        return first

    names = " and ".join(repr(header.column_name) for header in headers)
    if any(header.repeats_column for header in headers):
        remedy = "Give the columns different names, and choose one with --column."
    else:
        remedy = "Pass the exact name to --column."
    raise BadRecord(
        f"Line {first.line(text)} has several columns that could be {column!r}: {names}. {remedy}"
    )


def _read_line(text: str, start: int, separator: str, padded: bool = False) -> Header | None:
    """Parse the line at ``start`` as a CSV header. Return None if the line is incomplete."""
    layout = layout_for(separator, ANY_LINE_END, padded)
    match = layout.record.match(text, start)
    if match is None:
        return None

    line = match["text"]
    names = [unmask_text(name) for name in layout.fields(line.rstrip("\r\n") + "\n")]
    if not padded and _looks_padded(names):
        # Parse it again, because a quote after the padding opens a quoted field.
        return _read_line(text, start, separator, padded=True)

    layout = layout_for(separator, _line_end_of(line), padded)
    return Header(layout, names, column=0, size=match.end())


def _looks_padded(names: list[str]) -> bool:
    """Return True if every separator in a row is followed by a space."""
    return len(names) > 1 and all(name.startswith(" ") for name in names[1:])


def _line_end_of(line: str) -> str:
    if line.endswith("\r\n"):
        return "\r\n"
    return line[-1]


def no_column(text: str, column: str, note: str = "") -> str:
    """Explain that the first row lacks the column. ``note`` is added unless the file is JSON."""
    number, line = _first_row(text)
    if line.lstrip().startswith(("{", "[")):
        return (
            f"Line {number} looks like JSON, but is not a valid JSON object. If the file is an "
            "array of objects, convert it to JSON Lines with `jq -c '.[]' FILE > FILE.jsonl`."
        )
    return (
        f"Line {number} ({shown(line)}) has no column named {column!r}. Choose the column to "
        f"count with --column, or add a header if the file has none.{note}"
    )


def _first_row(text: str) -> tuple[int, str]:
    """Return the number and text of the first line that is neither blank nor a `sep=` line."""
    hint_length, separators = separator_hint(text)
    whitespace = " " if separators == "\t" else " \t"

    numbered_lines = enumerate(_lines(text), start=1)
    if hint_length:
        next(numbered_lines)
    return next((number, line) for number, line in numbered_lines if line.strip(whitespace))


def shown(line: str) -> str:
    """Quote a line for an error message, as it is written in the file."""
    return repr(unmask_text(line, as_written=True))[:200]


def _lines(text: str) -> list[str]:
    r"""Split text at LF, CR or CRLF. The lookbehind keeps a long run of \r from being rescanned."""
    return re.split(r"(?<!\r)\r*+\n|\r", text)


def names_in(line: str) -> list[str]:
    """Split a line into candidate column names, using any supported separator."""
    return [name.strip(' "') for name in re.split(f"[{SEPARATORS}]", line)]
