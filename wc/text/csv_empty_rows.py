"""Drop the empty rows, such as `,,,`, that spreadsheets leave at the end of a CSV file.

There is no need to track quotes. If a file ends inside a quoted field, it is invalid anyway.
"""

import zlib
from collections.abc import Iterable, Iterator

from wc.text.csv_header import Layout


def without_empty_end(chunks: Iterable[bytes], layout: Layout) -> Iterator[bytes]:
    """Yield a stream of records, holding back empty rows until something else follows them."""
    held: list[bytes] = []  # compressed, because there can be millions of rows
    is_in_row = False  # whether the current line is known to have content
    for chunk in chunks:
        empty_rows = chunk
        content_end = len(chunk.rstrip(layout.filler))
        if content_end or is_in_row:
            yield from map(zlib.decompress, held)
            held = []

            newline = chunk.find(layout.newline.encode(), content_end)
            is_in_row = newline < 0
            row_end = len(chunk) if is_in_row else newline + 1
            yield chunk[:row_end]
            empty_rows = chunk[row_end:]

        if empty_rows:
            held.append(zlib.compress(empty_rows, level=1))


def count_empty_rows(end: bytes, layout: Layout) -> int:
    """Count the rows that are skipped in ``end``, the last bytes of a file, except blank lines."""
    needed = sum(map(len, without_empty_end([end], layout)))
    skipped_lines = end[needed:].split(layout.newline.encode())
    separator = layout.separator.encode()
    return sum(1 for line in skipped_lines if separator in line)
