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
        """Consume a chunk of records, and yield the bytes that are now known to be needed."""
        end = len(piece.rstrip(self._filler))
        if end or self._in_row:
            yield from map(zlib.decompress, self._held)
            self._held = []
            newline = piece.find(self._newline, end)
            self._in_row = newline < 0
            end = len(piece) if self._in_row else newline + 1
            yield piece[:end]
        if end < len(piece):
            self._held.append(zlib.compress(piece[end:], 1))


def count_empty_rows(end: bytes, layout: Layout) -> int:
    """Count the rows that are skipped in ``end``, the last bytes of a file, except blank lines."""
    kept = sum(map(len, EmptyRows(layout).feed(end)))
    lines = end[kept:].split(layout.newline.encode())
    return sum(layout.separator.encode() in line for line in lines)
