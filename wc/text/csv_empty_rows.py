"""Drop the empty rows, such as `,,,`, that spreadsheets leave at the end of a CSV file.

There is no need to track quotes. If a file ends inside a quoted field, it is invalid anyway.
"""

import zlib
from collections.abc import Iterator

from wc.text.csv_header import Layout


class EmptyRows:
    """Hold back empty rows until something else follows them."""

    def __init__(self, layout: Layout) -> None:
        self._filler = layout.filler
        self._newline = layout.newline.encode()
        self._in_row = False  # the current line is known not to be empty
        self._held: list[bytes] = []  # compressed, because there can be millions of rows

    def feed(self, piece: bytes) -> Iterator[bytes]:
        r"""Consume a chunk of records, and yield everything but the empty rows at its end.

        For example, "a,b\n,\n" yields "a,b\n". The ",\n" follows if a later chunk has content.
        """
        content_end = len(piece.rstrip(self._filler))  # filler is separators and whitespace
        has_only_empty_rows = content_end == 0 and not self._in_row
        if has_only_empty_rows:
            self._hold_back(piece)
            return

        # The rows that were held back are not at the end of the file after all.
        yield from map(zlib.decompress, self._held)
        self._held = []

        # Yield everything up to the end of the last row with content.
        newline = piece.find(self._newline, content_end)
        self._in_row = newline < 0
        if self._in_row:  # the row continues in the next chunk
            yield piece
        else:
            yield piece[: newline + 1]
            self._hold_back(piece[newline + 1 :])

    def _hold_back(self, rows: bytes) -> None:
        if rows:
            self._held.append(zlib.compress(rows, level=1))


def count_empty_rows(end: bytes, layout: Layout) -> int:
    """Count the rows that are skipped in ``end``, the last bytes of a file, except blank lines."""
    needed = sum(len(piece) for piece in EmptyRows(layout).feed(end))
    skipped_lines = end[needed:].split(layout.newline.encode())
    separator = layout.separator.encode()
    return sum(1 for line in skipped_lines if separator in line)
