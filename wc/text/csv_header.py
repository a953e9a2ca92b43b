"""Read a CSV header to detect the file's dialect and find the column of tweets.

Only the first non-blank line is used, so every reader reaches the same result. That line
determines:

- The separator, which is a comma, `;`, a tab or `|`. A line like `sep=;` may precede the header.
- The line ending, which is LF, CRLF or CR. A CRLF file may also contain lines that end in LF.
- Whether separators are followed by padding spaces, which are then ignored.
- The tweet column, which is the first one named `text`. Failing that, exactly one column must have
  that name when case and surrounding spaces are ignored.
"""

from __future__ import annotations

import re
from functools import cache
from typing import NamedTuple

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
#: How many lines to search for a header if the first line is not one.
_SEARCHED = 50


class BadRecord(ValueError):
    """The file cannot be parsed as a CSV of tweets. The message gives the line and the problem."""


class Layout:
    """Regular expressions for parsing CSV records with a given separator and line ending.

    If ``padded`` is True, spaces after a separator are ignored. The patterns never backtrack, so
    matching takes linear time on any input. They use (?>(?:...)*) instead of (?:...)*+ to avoid a
    Python 3.11.2 bug with groups that can fail partway through.
    """

    def __init__(self, separator: str, line_end: str, padded: bool = False) -> None:
        self.separator, self.line_end = separator, line_end
        self.newline = line_end[-1:]
        """The last character of every line ending."""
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
        self.blank = re.compile(self._blank_lines)
        self.record = re.compile(
            f"{self._blank_lines}({self._field}(?:{self._next}{self._field})*{end})"
        )
        """Matches a record or header, including its line ending and any preceding blank lines."""

    def fields(self, record: str) -> list[str]:
        """Split a record into fields. The record must include its line ending."""
        parts = self._next_field.findall(record)
        return [within.replace('""', '"') + behind for within, behind in parts]

    def records(self, column: int, width: int) -> re.Pattern[str]:
        """Return a regular expression that matches the next record, skipping blank lines.

        The record can have up to ``width`` fields. For the field at index ``column``, group 1
        captures the quoted part and group 2 captures the unquoted part. If no record matches, group
        3 captures the rest of the text.
        """
        field, sign = self._field, self._next
        rest = f"(?:{sign}{field}){{0,{width - column - 1}}}"
        whole = f"(?:{field}{sign}){{{column}}}{self._parts}{rest}"
        short = f"{field}(?:{sign}{field}){{0,{column - 1}}}" if column else "(?!)"
        return re.compile(rf"{self._blank_lines}(?:{whole}|{short}){self._end}|([\s\S]+)")


class Header(NamedTuple):
    """A parsed CSV header.

    ``column`` is the index of the `text` column in ``names``. ``size`` is the number of characters
    from the start of the file to the end of the header line.
    """

    layout: Layout
    names: list[str]
    column: int
    size: int


_layout = cache(Layout)
_SEPARATOR_LINE = re.compile(r'"?sep=([,;\t|])"?(?:\r*+\n|\r)')


def find_header(text: str) -> Header | None:
    """Parse the header from the start of a file, or return None if more text is needed.

    Raises BadRecord if the `text` column is missing or ambiguous.
    """
    hint = _SEPARATOR_LINE.match(text)
    start, separators = (hint.end(), hint[1]) if hint else (0, SEPARATORS)
    similar: list[Header] = []
    for separator in separators:
        found = _read_line(text, start, separator)
        if found is None:
            return None
        if COLUMN in found.names:
            return found._replace(column=found.names.index(COLUMN))
        columns = [n for n, name in enumerate(found.names) if name.strip().lower() == COLUMN]
        similar = similar or [found._replace(column=column) for column in columns]
    if len(similar) == 1:
        return similar[0]
    raise BadRecord(_reason(text, start, [header.names[header.column] for header in similar]))


def find_plain_header(text: str) -> Header | None:
    """Like ``find_header``, but follow the stricter rules of tokenizer version 1.

    The file must use commas and LF line endings, and the column must be named exactly `text`.
    """
    plain = _layout(",", "\n")
    if not (line := plain.record.match(text)):
        return None
    names = plain.fields(line[1])
    if COLUMN not in names:
        raise BadRecord(f"There is no column named {COLUMN!r}. The columns are {names!r:.200}.")
    return Header(plain, names, names.index(COLUMN), line.end())


def _read_line(text: str, start: int, separator: str, padded: bool = False) -> Header | None:
    """Parse the first line as a CSV header. Return None if the line is incomplete."""
    any_end = _layout(separator, "", padded)
    line = any_end.record.match(text, start)
    if line is None:
        return None
    content = line[1].rstrip("\r\n")
    names = any_end.fields(content + "\n")
    if not padded and names[1:] and all(name.startswith(" ") for name in names[1:]):
        return _read_line(text, start, separator, padded=True)
    end = line[1][len(content) :]
    line_end = "\r" if "\n" not in end else end[-2:]
    return Header(_layout(separator, line_end, padded), names, 0, line.end())


def _reason(text: str, start: int, similar: list[str]) -> str:
    """Explain why the first non-blank line is not a valid header and how to fix it."""
    lines = dict(enumerate(re.split(r"\r*\n|\r", text), 1))
    number = next(n for n, line in lines.items() if n > (start > 0) and line.strip(" \t"))
    line = lines[number]
    if similar:
        names = " and ".join(map(repr, similar))
        return (
            f"Line {number} has several columns that could contain the tweets: {names}. "
            f"Rename the correct one to {COLUMN!r}."
        )
    if (first := line.lstrip()[:1]) in ("{", "["):
        values = f"{'.[] | ' if first == '[' else ''}[.{COLUMN}]"
        return (
            f"Line {number} looks like JSON rather than a CSV header. Convert the file to CSV, for "
            f"example with `(echo {COLUMN}; jq -r '{values} | @csv' FILE) > FILE.csv`."
        )
    for below in range(number + 1, min(number + _SEARCHED, len(lines))):
        if COLUMN in names_in(lines[below].lower()):
            return (
                f"Line {number} has no column named {COLUMN!r}, but line {below} does. If that is "
                "the header, delete the lines above it."
            )
    return (
        f"Line {number} ({line!r:.200}) has no column named {COLUMN!r}. Rename the column that "
        f"contains the tweets to {COLUMN!r}."
    )


def names_in(line: str) -> list[str]:
    """Split a line into candidate column names, using any supported separator."""
    return [name.strip(' "') for name in re.split(f"[{SEPARATORS}]", line)]
