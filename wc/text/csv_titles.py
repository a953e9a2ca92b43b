"""Find the header of a CSV file that may start with title rows (tokenizer version 4).

The header is the first row that names the column. A title or a record can contain that name too,
however, so each later row that contains it is compared with the rows around it. If that row is not
evidently a record, the file is rejected or, when the first row is at least as likely, reported.
"""

import re
import shlex
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from wc.text import csv_header
from wc.text.csv_header import COLUMN, SEPARATORS, BadRecord, Header
from wc.text.csv_records import MISSING

#: The maximum number of rows above the header, not counting blank lines.
MOST_TITLES = 20
#: Rows after the first are examined only if they end within this many characters.
SEARCHED = 1 << 16

_END = r"(?:\r*+\n|\r++(?=[^\n]))"
_FIELD = rf'(?:"[^"]*+(?:""[^"]*+)*+"|(?!"))[^{SEPARATORS}\r\n]*+'
#: Matches the next non-blank row when the dialect is not known yet.
_ROW = re.compile(rf"(?>(?:[ \t]*+{_END})*)({_FIELD}(?:[{SEPARATORS}] *+{_FIELD})*{_END})")
#: A number, date or time, and a value in a column of categories, such as `image`.
_NUMBER, _LABEL = re.compile(r"[-+]?[0-9][-+0-9.,:/ TZ]*"), re.compile(r"[-\w/]{0,30}", re.ASCII)


class _Likeness(NamedTuple):
    """The signs that a row is a header, with the strongest first."""

    several_columns: bool
    unpadded: bool
    no_numbers: bool
    last_column_named: bool
    exact_name: bool


def find_header(text: str, column: str = COLUMN, final: bool = False) -> Header | None:
    """Parse the header from the start of a file, or return None if more text is needed.

    ``final`` means that ``text`` is the whole file. Raises BadRecord if the column is missing, or
    if it is unclear which row or column is meant.
    """
    text += "\n" if final else ""
    start, separators = csv_header.separator_hint(text)
    first = csv_header.readings(text, start, separators, column)
    if first is None:
        return None
    header = csv_header.only_reading(text, first, column) if first else None
    if header and all(_likeness(header, column)):
        return header
    rows = list(islice(_rows(text, start), MOST_TITLES + 2))
    if len(rows) < MOST_TITLES + 2 and len(text) < SEARCHED and not final:
        return None
    if header is None:
        index, found = next(_candidates(text, rows, column), (0, []))
        if not found:
            limit = f" The header can have up to {MOST_TITLES} title rows above it."
            raise BadRecord(csv_header.no_column(text, start, column, limit))
        header = csv_header.only_reading(text, found, column)._replace(titles=index)
        _check_titles(text, header, rows, column)
    for rival in _rivals(text, header, rows, column):
        if _likeness(rival, column) > _likeness(header, column):
            upper, name = header.line(text), header.names[header.column]
            remedy = "give the column a unique name and pass that name to --column"
            if name != column and all(_likeness(header, name)):
                remedy = f"use --column {shlex.quote(name)}"
            raise BadRecord(
                f"Lines {upper} and {rival.line(text)} both look like a header with a column named "
                f"{column!r}. If line {upper} is a title, delete it. Otherwise, {remedy}."
            )
    return header


def find_rival(text: str, header: Header, column: str) -> Header | None:
    """Return a later row that could be the real header, in which case ``header`` is a title."""
    rows = list(islice(_rows(text, csv_header.separator_hint(text)[0]), MOST_TITLES + 2))
    return next(_rivals(text, header, rows, column), None)


def _candidates(
    text: str, rows: list[re.Match[str]], column: str, first: int = 0
) -> Iterator[tuple[int, list[Header]]]:
    """Yield the index and the readings of each row that names the column, from row ``first`` on."""
    _, separators = csv_header.separator_hint(text)
    for index, row in islice(enumerate(rows), first, MOST_TITLES + 1):
        if column.isalnum() and column.casefold() not in row[1].replace('"', "").casefold():
            continue  # Parsing every row would make checking small files four times as slow.
        # Include the next character, which distinguishes CR from CRLF.
        end = row.end() + row[1].endswith("\r")
        if found := csv_header.readings(text[:end], row.start(1), separators, column):
            yield index, found


def _rivals(text: str, header: Header, rows: list[re.Match[str]], column: str) -> Iterator[Header]:
    """Yield the rows below the header that name the column too, and are not evidently records."""
    first = header.titles + 1
    for index, found in _candidates(text, rows, column, first):
        if not _is_record(header, _cells(header, rows[first:]), index - first):
            yield found[0]


def _is_record(header: Header, table: list[list[str]], index: int) -> bool:
    """Return True if a row of the ``table`` below the header evidently holds values, not names."""
    row = table[index]
    if _width(header.names) < 2 or not header.column < len(row) <= len(header.names):
        return False

    def values(rows: list[list[str]], place: int) -> list[str]:
        return [value for cells in rows if cells[place:] and (value := _value(cells[place]))]

    cells = [(place, cell) for place, cell in enumerate(map(_value, row)) if cell]
    others = table[:index] + table[index + 1 :]
    for place, cell in cells:
        below = values(table[index + 1 :], place)
        if below and all(map(_NUMBER.fullmatch, below)) and not _NUMBER.fullmatch(cell):
            return False  # a name above a column of numbers
    if any(_NUMBER.fullmatch(cell) or cell in values(others, place) for place, cell in cells):
        return True

    def has_prose(place: int) -> bool:
        return not all(map(_LABEL.fullmatch, values(table, place)))

    # The header points to the column with the prose, whereas this row points to a category.
    name = header.names[header.column].strip().lower()
    named = [place for place, cell in cells if cell.lower() == name]
    return has_prose(header.column) and not any(map(has_prose, named))


def _value(cell: str) -> str:
    return "" if cell.encode(errors="replace") in MISSING else cell.strip()


def _cells(header: Header, rows: list[re.Match[str]]) -> list[list[str]]:
    layout = header.layout
    return [layout.fields(row[1].rstrip("\r\n") + layout.line_end) for row in rows]


def _rows(text: str, start: int) -> Iterator[re.Match[str]]:
    while row := _ROW.match(text, start, SEARCHED):
        yield row
        start = row.end()


def _likeness(header: Header, column: str) -> _Likeness:
    names = [name.strip() for name in header.names]
    return _Likeness(
        several_columns=_width(names) > 1,
        unpadded=not header.layout.padded,
        no_numbers=not any(re.match("[0-9]", name) for name in names),
        last_column_named=bool(names[-1]),
        exact_name=header.names[header.column] == column,
    )


def _check_titles(text: str, header: Header, rows: list[re.Match[str]], column: str) -> None:
    """Raise BadRecord unless the header is wider than the rows above and matches the row below."""
    if any(row[1].startswith("```") for row in rows[: header.titles]):  # its end would be a record
        raise BadRecord("The table is in a Markdown code block. Delete the lines around the table.")
    cells = _cells(header, rows)
    above, below = cells[: header.titles], cells[header.titles + 1 :]
    if any(_width(title) >= _width(header.names) for title in above) or (
        below and len(below[0]) != len(header.names)
    ):
        raise BadRecord(
            f"The first row ({csv_header.shown(rows[0][1].rstrip())}) has no column named "
            f"{column!r}. Line {header.line(text)} contains that name, but could be a title or a "
            "record. If it is the header, delete the lines above it. Otherwise, choose a column "
            "with --column."
        )


def _width(cells: list[str]) -> int:
    """Count the cells up to the last non-empty one, since spreadsheets pad their title rows."""
    return max((number for number, cell in enumerate(cells, 1) if cell.strip()), default=0)
