"""Check, during planning, that the row that we take for a CSV file's header really is the header.

The header is the first row that names the column, but a title such as `Format,Text` or a record
such as `ann,text,hello` can contain that name too.
"""

import re

from wc.text import csv_header
from wc.text.csv_header import MOST_TITLES, SEPARATORS, BadRecord, Header
from wc.text.csv_records import MISSING

#: A number, date or time.
_NUMBER = re.compile(r"[-+]?[0-9][-+0-9.,:/ TZ]*")


def is_plain(header: Header, column: str) -> bool:
    """Return True if a header has the exact name, several columns, and no numbers or padding."""
    if header.layout.padded or header.column_name != column:
        return False
    has_numbers = any(_NUMBER.fullmatch(name) for name in header.names)
    return _filled_width(header) == header.width > 1 and not has_numbers


def check_header(text: str, header: Header, column: str, *, like_pandas: bool) -> None:
    """Raise BadRecord if ``header`` could be a record or a title. ``text`` is the file's start.

    With ``like_pandas``, a plain first row is trusted, because pandas always takes the first row.
    """
    if header.titles:
        _check_titles(text, header, column)
    elif like_pandas and is_plain(header, column):
        return

    # Few files have another cell that ends with the name, so look for one before reading any rows.
    name_in_cell = re.compile(rf'{re.escape(column.strip().lower())}[\s"]*[{SEPARATORS}\r\n]')
    if not name_in_cell.search(text[header.size :].lower()):
        return

    _, separators = csv_header.separator_hint(text)
    rows = csv_header.read_rows(text, header.size, header.layout, count=MOST_TITLES + 1)
    for previous, row in zip([header, *rows], rows, strict=False):
        if not name_in_cell.search(text[previous.size : row.size].lower()):
            continue
        try:
            rival = csv_header.identify_row(text, previous.size, separators, column)
        except EOFError:  # another separator leaves a quote open
            rival = row
        if not csv_header.matching_columns(rival, column):
            continue

        is_value = header.width == rival.width == 1 and header.column_name == column
        if not is_value and not _is_record(row, header, rows, column):
            line = header.line(text)
            raise BadRecord(
                f"Lines {line} and {row.line(text)} both look like a header with a column named "
                f"{column!r}. If line {line} is a title, delete it. Otherwise, give the column a "
                "unique name and pass exactly that name to --column."
            )


def _check_titles(text: str, header: Header, column: str) -> None:
    """Raise BadRecord unless the header is wider than the rows above and matches the row below."""
    start, _ = csv_header.separator_hint(text)
    titles = csv_header.read_rows(text, start, header.layout, count=header.titles)
    if any(title.names[0].startswith("```") for title in titles):
        # We could skip this title, but the closing ``` would be counted as a record.
        raise BadRecord("The table is in a Markdown code block. Delete the lines around the table.")

    titles_are_narrower = all(_filled_width(title) < _filled_width(header) for title in titles)
    next_rows = csv_header.read_rows(text, header.size, header.layout, count=1)
    next_row_fits = all(row.width == header.width for row in next_rows)
    if not (titles_are_narrower and next_row_fits):
        raise BadRecord(
            f"The first row has no column named {column!r}. Line {header.line(text)} contains "
            "that name, but could be a title or a record. If it is the header, delete the lines "
            "above it. Otherwise, choose a column with --column."
        )


def _is_record(row: Header, header: Header, rows: list[Header], column: str) -> bool:
    """Return True if one of the ``rows`` below the header is a record, though it has the name."""
    has_record_width = max(header.column, 1) < row.width <= header.width
    if not has_record_width or _filled_width(header) < 2:
        return False

    if _heads_numbers(row, rows) or _heads_text(row, header, rows, column):
        return False

    # A number, or a value that occurs again in its column, is the mark of a record.
    for index, cell in _filled_cells(row).items():
        if _NUMBER.fullmatch(cell) or _values(rows, index).count(cell) > 1:
            return True
    if row.width < header.width:
        return False

    # The name may be a category, like "text" beside "image", in a column other than the prose.
    named_columns = csv_header.matching_columns(row, column)
    if _has_prose(rows, header.column) and not any(_has_prose(rows, i) for i in named_columns):
        return True
    other_cells = row.names[: header.column] + row.names[header.column + 1 :]
    return is_plain(header, column) and column not in other_cells


def _heads_numbers(row: Header, rows: list[Header]) -> bool:
    """Return True if a row has a name above a column of numbers, as a header may."""
    rows_below = rows[rows.index(row) + 1 :]
    for index, cell in _filled_cells(row).items():
        if not _NUMBER.fullmatch(cell) and _are_numbers(_values(rows_below, index)):
            return True
    return False


def _heads_text(row: Header, header: Header, rows: list[Header], column: str) -> bool:
    """Return True if another column holds the text, and this row gives it the wanted name."""
    rows_below = rows[rows.index(row) + 1 :]
    if not _values(rows_below, header.column) or _has_prose(rows, header.column):
        return False

    header_heads_numbers = _are_numbers(_values(rows, header.column))
    for index in csv_header.matching_columns(row, column):
        is_category = _values(rows, index).count(row.names[index].strip()) > 1
        if index == header.column or is_category:
            continue
        if header_heads_numbers or _has_prose(rows_below, index):
            return True
    return False


def _are_numbers(values: list[str]) -> bool:
    return bool(values) and all(_NUMBER.fullmatch(value) for value in values)


def _filled_cells(row: Header) -> dict[int, str]:
    """Return the cells of a row by their index, without the missing ones."""
    return {index: cell.strip() for index, cell in enumerate(row.names) if not _is_missing(cell)}


def _has_prose(rows: list[Header], index: int) -> bool:
    return any(len(value.split()) > 1 for value in _values(rows, index))


def _values(rows: list[Header], index: int) -> list[str]:
    """Return the values in one column of some rows, without the missing ones."""
    cells = [row.names[index] for row in rows if index < row.width]
    return [cell.strip() for cell in cells if not _is_missing(cell)]


def _is_missing(cell: str) -> bool:
    return cell.strip().encode(errors="replace") in MISSING


def _filled_width(row: Header) -> int:
    """Count the cells up to the last non-empty one, since spreadsheets pad their title rows."""
    return max((number for number, cell in enumerate(row.names, 1) if cell.strip()), default=0)
