"""Find the header of a CSV file that may start with title rows.

The header is the first row that names the column. A title or a record can contain that name too,
however, so each later row that contains it is compared with the rows around it. If that row is not
evidently a record, and looks more like a header than the first, the file is rejected. Planning also
rejects it if the choice between the two rows is unclear (`reject_unclear_header`).
"""

import re
import shlex
from collections.abc import Iterator
from typing import NamedTuple

from wc.text import csv_header
from wc.text.csv_header import (
    ANY_LINE_END,
    COLUMN,
    LINE_END_PATTERNS,
    QUOTED_TEXT,
    SEPARATORS,
    BadRecord,
    Header,
)
from wc.text.csv_records import MISSING

#: The maximum number of rows above the header, not counting blank lines.
MOST_TITLES = 20
#: Rows after the first are examined only if they end within this many characters.
SEARCHED = 1 << 16

#: How many rows to examine: the titles, the header and the row below it.
_EXAMINED_ROWS = MOST_TITLES + 2

_END = LINE_END_PATTERNS[ANY_LINE_END]
_BLANK_LINES = rf"(?>(?:[ \t]*+{_END})*)"
_FIELD = rf'(?:"{QUOTED_TEXT}"|(?!"))[^{SEPARATORS}\r\n]*+'
#: Captures the next non-blank row as "text", when the dialect is not known yet.
_ROW = re.compile(rf"{_BLANK_LINES}(?P<text>{_FIELD}(?:[{SEPARATORS}] *+{_FIELD})*{_END})")
#: A number, date or time.
_NUMBER = re.compile(r"[-+]?[0-9][-+0-9.,:/ TZ]*")
#: A value in a column of categories, such as `image`.
_LABEL = re.compile(r"[-\w/]{0,30}", re.ASCII)


class _Likeness(NamedTuple):
    """The signs that a row is a header, with the strongest first."""

    several_columns: bool
    unpadded: bool
    no_numbers: bool
    last_column_named: bool
    exact_name: bool

    @property
    def has_every_sign(self) -> bool:
        return all(self)

    def is_stronger_than(self, other: "_Likeness") -> bool:
        """Return True if this row has the strongest sign in which the two rows differ."""
        return self > other


def find_header(text: str, column: str = COLUMN, final: bool = False) -> Header | None:
    """Parse the header from the start of a file, or return None if more text is needed.

    ``final`` means that ``text`` is the whole file. Raises BadRecord if the column is missing, or
    if it is unclear which row or column is meant.
    """
    if final:
        text += "\n"

    # Usually, the first row names the column and looks like a header in every way.
    start, separators = csv_header.separator_hint(text)
    candidates = csv_header.readings(text, start, separators, column)
    if candidates is None:  # the first row is incomplete
        return None

    header = None
    if candidates:
        header = csv_header.only_reading(text, candidates, column)
        if _likeness(header, column).has_every_sign:
            return header

    # The first row may be a title. Compare it with the next few rows, once we have all of them.
    rows = _first_rows(text)
    has_enough_text = final or len(rows) == _EXAMINED_ROWS or len(text) >= SEARCHED
    if not has_enough_text:
        return None

    if header is None:
        header = _header_below_titles(text, rows, column)
    _reject_better_rival(text, header, rows, column)
    return header


def reject_unclear_header(text: str, header: Header, column: str) -> None:
    """Raise BadRecord if ``header`` may be a title, with the real header in a later row."""
    rows = _first_rows(text)
    for rival in _rivals(text, header, rows, column):
        if not _fits_table(rival, header, rows):
            raise _two_headers(text, header, rival, column)


def _fits_table(rival: Header, header: Header, rows: list[re.Match[str]]) -> bool:
    """Return True if a row that names the column is also a well-formed record, as in `ann,text`."""
    row, *rows_below = _cells(header, rows[rival.titles :])
    if len(row) != header.width or _heads_numbers(row, rows_below):
        return False

    is_same_column = rival.column == header.column
    is_spelled_differently = rival.column_name != header.column_name
    return is_same_column or is_spelled_differently


def _header_below_titles(text: str, rows: list[re.Match[str]], column: str) -> Header:
    """Return the first row that names the column. Raises BadRecord if it is missing or doubtful."""
    candidate = next(_candidates(text, rows, column), None)
    if candidate is None:
        note = f" The header can have up to {MOST_TITLES} title rows above it."
        raise BadRecord(csv_header.no_column(text, column, note))

    index, readings = candidate
    header = csv_header.only_reading(text, readings, column)._replace(titles=index)
    _check_titles(text, header, rows, column)
    return header


def _reject_better_rival(text: str, header: Header, rows: list[re.Match[str]], column: str) -> None:
    """Raise BadRecord if a later row looks more like the header than ``header`` does."""
    for rival in _rivals(text, header, rows, column):
        if _likeness(rival, column).is_stronger_than(_likeness(header, column)):
            raise _two_headers(text, header, rival, column)


def _two_headers(text: str, header: Header, rival: Header, column: str) -> BadRecord:
    line = header.line(text)
    return BadRecord(
        f"Lines {line} and {rival.line(text)} both look like a header with a column named "
        f"{column!r}. If line {line} is a title, delete it. "
        f"Otherwise, {_how_to_choose(header, column)}."
    )


def _how_to_choose(header: Header, column: str) -> str:
    """Tell the user how to make us accept this row as the header."""
    # If the user asked for "text" and the row has "Text", the exact spelling may be all it lacks.
    exact_name = header.column_name
    if exact_name != column and _likeness(header, exact_name).has_every_sign:
        return f"use --column {shlex.quote(exact_name)}"
    return "give the column a unique name and pass that name to --column"


def _candidates(
    text: str, rows: list[re.Match[str]], column: str, first: int = 0
) -> Iterator[tuple[int, list[Header]]]:
    """Yield the index of each row that names the column, with a Header for each matching cell.

    The search starts with the row at index ``first``.
    """
    _, separators = csv_header.separator_hint(text)
    for index, row in enumerate(rows[first : MOST_TITLES + 1], start=first):
        if not _may_name_column(row["text"], column):
            continue

        start, end = row.span("text")
        if row["text"].endswith("\r"):
            end += 1  # include the next character, which distinguishes CR from CRLF
        if readings := csv_header.readings(text[:end], start, separators, column):
            yield index, readings


def _may_name_column(row: str, column: str) -> bool:
    """Rule out most rows without parsing, which makes checking small files four times as fast."""
    if not column.isalnum():  # other characters may be quoted or escaped in the file
        return True
    return column.casefold() in row.replace('"', "").casefold()


def _rivals(text: str, header: Header, rows: list[re.Match[str]], column: str) -> Iterator[Header]:
    """Yield the rows below the header that name the column too, and are not evidently records."""
    first_below = header.titles + 1
    for index, readings in _candidates(text, rows, column, first_below):
        table = _cells(header, rows[first_below:])
        if not _is_record(header, table, index - first_below):
            yield readings[0]._replace(titles=index)


def _is_record(header: Header, table: list[list[str]], row_index: int) -> bool:
    """Return True if a row is evidently a record, although it contains the column's name.

    ``table`` holds the cells of the rows below the header, and ``row_index`` selects the row.
    """
    row = table[row_index]
    has_one_column = _width(header.names) < 2
    fits_header = header.column < len(row) <= header.width
    if has_one_column or not fits_header:
        return False

    cells = _filled_cells(row)
    rows_below = table[row_index + 1 :]
    other_rows = table[:row_index] + rows_below

    if _heads_numbers(row, rows_below):
        return False

    # A number, or a value that occurs again in its column, is the mark of a record.
    for column_index, cell in cells.items():
        if _NUMBER.fullmatch(cell) or cell in _values(other_rows, column_index):
            return True

    return _uses_name_as_category(header, table, cells)


def _uses_name_as_category(header: Header, table: list[list[str]], cells: dict[int, str]) -> bool:
    """Return True if a row has the column's name only as a category, like "text" beside "image".

    That is the case if the header's column holds prose, but no column in which this row has the
    name does. ``cells`` has the row's values by column.
    """
    if not _has_prose(table, header.column):
        return False

    name = header.column_name.strip().lower()
    columns_with_name = [index for index, cell in cells.items() if cell.lower() == name]
    return not any(_has_prose(table, index) for index in columns_with_name)


def _heads_numbers(row: list[str], rows_below: list[list[str]]) -> bool:
    """Return True if a row has a name above a column of numbers, which is the mark of a header."""
    return any(
        _is_name_above_numbers(cell, _values(rows_below, column))
        for column, cell in _filled_cells(row).items()
    )


def _is_name_above_numbers(cell: str, values_below: list[str]) -> bool:
    if not values_below or _NUMBER.fullmatch(cell):
        return False
    return all(_NUMBER.fullmatch(value) for value in values_below)


def _has_prose(table: list[list[str]], column: int) -> bool:
    return not all(_LABEL.fullmatch(value) for value in _values(table, column))


def _filled_cells(row: list[str]) -> dict[int, str]:
    """Return a row's values by column, without the missing ones."""
    values = map(_value, row)
    return {column: value for column, value in enumerate(values) if value}


def _values(rows: list[list[str]], column: int) -> list[str]:
    """Return the values in one column of some rows, without the missing ones."""
    values = [_value(row[column]) for row in rows if column < len(row)]
    return [value for value in values if value]


def _value(cell: str) -> str:
    return "" if cell.encode(errors="replace") in MISSING else cell.strip()


def _cells(header: Header, rows: list[re.Match[str]]) -> list[list[str]]:
    """Split each row into cells, using the header's layout."""
    layout = header.layout
    return [layout.fields(row["text"].rstrip("\r\n") + layout.line_end) for row in rows]


def _first_rows(text: str) -> list[re.Match[str]]:
    """Return the non-blank rows among which the header must be, and one more."""
    position, _ = csv_header.separator_hint(text)
    rows: list[re.Match[str]] = []
    while len(rows) < _EXAMINED_ROWS and (row := _ROW.match(text, position, SEARCHED)):
        rows.append(row)
        position = row.end()
    return rows


def _likeness(header: Header, column: str) -> _Likeness:
    names = [name.strip() for name in header.names]
    return _Likeness(
        several_columns=_width(names) > 1,
        unpadded=not header.layout.padded,
        no_numbers=not any(re.match("[0-9]", name) for name in names),
        last_column_named=bool(names[-1]),
        exact_name=header.column_name == column,
    )


def _check_titles(text: str, header: Header, rows: list[re.Match[str]], column: str) -> None:
    """Raise BadRecord unless the header is wider than the rows above and matches the row below."""
    lines = [row["text"] for row in rows]
    if any(title.startswith("```") for title in lines[: header.titles]):
        # We could skip this title, but the closing ``` would be counted as a record.
        raise BadRecord("The table is in a Markdown code block. Delete the lines around the table.")

    table = _cells(header, rows)
    titles = table[: header.titles]
    records = table[header.titles + 1 :]
    titles_are_narrower = all(_width(title) < _width(header.names) for title in titles)
    first_record_fits = not records or len(records[0]) == header.width

    if not (titles_are_narrower and first_record_fits):
        raise BadRecord(
            f"The first row ({csv_header.shown(lines[0].rstrip())}) has no column named "
            f"{column!r}. Line {header.line(text)} contains that name, but could be a title or a "
            "record. If it is the header, delete the lines above it. Otherwise, choose a column "
            "with --column."
        )


def _width(cells: list[str]) -> int:
    """Count the cells up to the last non-empty one, since spreadsheets pad their title rows."""
    return max((number for number, cell in enumerate(cells, 1) if cell.strip()), default=0)
