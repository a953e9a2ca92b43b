"""Find the header of a CSV file that may start with title rows (tokenizer version 4).

The header is the first row that names the column. A title or a record can contain that name too,
however, so the file is rejected if the nearby rows suggest that this is the wrong row.
"""

import re
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from wc.text import csv_header
from wc.text.csv_header import COLUMN, SEPARATORS, BadRecord, Header

#: The maximum number of rows above the header, not counting blank lines.
MOST_TITLES = 20
#: Rows after the first are examined only if they end within this many characters.
SEARCHED = 1 << 16

_END = r"(?:\r*+\n|\r++(?=[^\n]))"
_FIELD = rf'(?:"[^"]*+(?:""[^"]*+)*+"|(?!"))[^{SEPARATORS}\r\n]*+'
#: Matches the next non-blank row when the dialect is not known yet.
_ROW = re.compile(rf"(?>(?:[ \t]*+{_END})*)({_FIELD}(?:[{SEPARATORS}] *+{_FIELD})*{_END})")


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
    for index, row in enumerate(rows[: MOST_TITLES + 1]):
        # Include the next character, which distinguishes CR from CRLF.
        end = row.end() + row[1].endswith("\r")
        found = csv_header.readings(text[:end], row.start(1), separators, column)
        if found and header is None:
            header = csv_header.only_reading(text, found, column)._replace(titles=index)
            _check_titles(text, header, [row[1] for row in rows], column)
        elif found and header and _likeness(found[0], column) > _likeness(header, column):
            upper, lower = header.line(text), found[0].line(text)
            raise BadRecord(
                f"Lines {upper} and {lower} both look like a header with a column named "
                f"{column!r}. If line {upper} is a title, delete it. Otherwise, give the column a "
                "unique name and pass that name to --column."
            )
    if header is None:
        limit = f" The header can have up to {MOST_TITLES} title rows above it."
        raise BadRecord(csv_header.no_column(text, start, column, limit))
    return header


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


def _check_titles(text: str, header: Header, rows: list[str], column: str) -> None:
    """Raise BadRecord unless the header is wider than the rows above and matches the row below."""
    if any(row.startswith("```") for row in rows[: header.titles]):  # its end would be a record
        raise BadRecord("The table is in a Markdown code block. Delete the lines around the table.")
    layout = header.layout
    cells = [layout.fields(row.rstrip("\r\n") + layout.line_end) for row in rows]
    above, below = cells[: header.titles], cells[header.titles + 1 :]
    if any(_width(title) >= _width(header.names) for title in above) or (
        below and len(below[0]) != len(header.names)
    ):
        raise BadRecord(
            f"The first row ({rows[0].rstrip()!r:.200}) has no column named {column!r}. Line "
            f"{header.line(text)} contains that name, but could be a title or a record. If it is "
            "the header, delete the lines above it. Otherwise, choose a column with --column."
        )


def _width(cells: list[str]) -> int:
    """Count the cells up to the last non-empty one, since spreadsheets pad their title rows."""
    return max((number for number, cell in enumerate(cells, 1) if cell.strip()), default=0)
