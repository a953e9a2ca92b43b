r"""The header of a CSV file of tweets: it shows how the file was saved, and which column is `text`.

The first line that is not blank decides, so all who read the file agree. It shows
- the separator: a comma, `;`, a tab or `|`; a line like `sep=;` may precede the header;
- the line end: LF, CRLF or CR; after CRLF, single lines may end in LF;
- blanks behind each separator, which then belong to no field;
- the column: the first one named `text`, else the only one with that name in another letter case,
  or with blanks around it.
"""

from __future__ import annotations

import re
from functools import cache
from typing import NamedTuple

COLUMN = "text"
SEPARATORS = ",;\t|"
#: For each line end, its pattern and that of a bare field. "" is any: there, \r at the end of the
#: text may be half of CRLF. Some programs write \r\r\n for CRLF.
_LINE_ENDS = {
    "\n": (r"\n", r"[^{0}\n]*+"),
    "\r\n": (r"\r*+\n", r"[^{0}\r\n]*+(?>(?:\r++(?=[^\r\n])[^{0}\r\n]*+)*)"),
    "\r": (r"\r", r"[^{0}\r]*+"),
    "": (r"(?:\r*+\n|\r++(?=[^\n]))", r"[^{0}\r\n]*+"),
}
#: Number of lines that are searched for a header if the first line is none.
_SEARCHED = 50


class BadRecord(ValueError):
    """The CSV cannot be read as tweets; the message names the line, and says what to do."""


class Layout:
    """Patterns for the records of all files with one separator and line end.

    ``padded``: blanks behind a separator belong to no field. The patterns do not backtrack, so time
    grows with a record's length only, whatever is in it. (?>(?:...)*) stands for (?:...)*+, which
    Python 3.11.2 gets wrong if the group can fail in its middle.
    """

    def __init__(self, separator: str, line_end: str, padded: bool = False) -> None:
        self.separator, self.line_end = separator, line_end
        self.newline = line_end[-1:]
        """The character that each line end has."""
        end, bare = _LINE_ENDS[line_end]
        bare = bare.format(separator)
        blank = "".join({" ", "\t", "\n" if line_end == "\r" else " "} - {separator})
        self._end = end
        self._blank_lines = rf"(?>(?:[{blank}]*+{end})*)"
        self._next = re.escape(separator) + (" *+" if padded else "")
        # A field has two parts: the text within its quotes, and that behind them or of a bare field
        self._parts = rf'(?:"([^"]*+(?:""[^"]*+)*+)"|(?!"))({bare})'
        self._field = rf'(?:"[^"]*+(?:""[^"]*+)*+"|(?!")){bare}'
        self._next_field = re.compile(f"{self._parts}(?:{self._next}|{end})")
        self.blank = re.compile(self._blank_lines)
        self.record = re.compile(
            f"{self._blank_lines}({self._field}(?:{self._next}{self._field})*{end})"
        )
        """A record, or the header, with its line end, and the blank lines before it."""

    def fields(self, record: str) -> list[str]:
        """Return the fields of a record with its line end."""
        parts = self._next_field.findall(record)
        return [within.replace('""', '"') + behind for within, behind in parts]

    def records(self, column: int, width: int) -> re.Pattern[str]:
        """Return a pattern for a record of up to ``width`` fields, with the blank lines before it.

        Groups 1 and 2 are the parts of field number ``column``, if the record has it. Where no such
        record begins, group 3 matches all remaining text.
        """
        field, sign = self._field, self._next
        rest = f"(?:{sign}{field}){{0,{width - column - 1}}}"
        whole = f"(?:{field}{sign}){{{column}}}{self._parts}{rest}"
        short = f"{field}(?:{sign}{field}){{0,{column - 1}}}" if column else "(?!)"
        return re.compile(rf"{self._blank_lines}(?:{whole}|{short}){self._end}|([\s\S]+)")


class Header(NamedTuple):
    """``column``: the index of `text` among ``names``. ``size``: characters from the file's
    beginning to the end of the header's line."""

    layout: Layout
    names: list[str]
    column: int
    size: int


_layout = cache(Layout)
_SEPARATOR_LINE = re.compile(r'"?sep=([,;\t|])"?(?:\r*+\n|\r)')


def find_header(text: str) -> Header | None:
    """Return the header of a file that begins with ``text``; None if more text is needed.

    Raises BadRecord if the first line has no column `text`, or several that may be meant.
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
    """Return what ``find_header`` does, by the first rules: commas, LF, and the name `text`."""
    plain = _layout(",", "\n")
    if not (line := plain.record.match(text)):
        return None
    names = plain.fields(line[1])
    if COLUMN not in names:
        raise BadRecord(f"There is no column named {COLUMN!r}. The columns are {names!r:.200}.")
    return Header(plain, names, names.index(COLUMN), line.end())


def _read_line(text: str, start: int, separator: str, padded: bool = False) -> Header | None:
    """Return the first line's fields as names, and the layout that it shows."""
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
    """Return why the first line that is not blank is no header, and what to do."""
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
    """Return what may be a header's names, whatever separates them."""
    return [name.strip(' "') for name in re.split(f"[{SEPARATORS}]", line)]
