"""Read the rows in which hosts describe input files (`Row` in wc/requests/input_requests.py).

A job can have millions of files, and most rows are only sent back to the hosts. The controller
therefore keeps them as the lists that it received, instead of decoding them into records.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sized
from itertools import chain

from wc.requests.input_requests import Row

# The index of each field in a row.
PATH = 0
SIZE = 1  # in bytes
MTIME = 2  # in nanoseconds
COMPRESSION = 3
WHOLE = 4  # True if the file must not be divided into splits
BATCH_LENGTH = -1  # in bytes, and only present for a batch of records

#: The COMPRESSION value that marks a row as a batch of records.
RECORDS = "records"

#: The rows of each host, by host name.
FilesByHost = dict[str, list[Row]]


def size_of(row: Row) -> int:
    """Return the size in bytes of a file or a batch of records."""
    if row[COMPRESSION] == RECORDS:
        return int(row[BATCH_LENGTH])
    return int(row[SIZE])


def version_of(row: Row) -> tuple[int, int, str]:
    """Return the fields that reveal a change to a file. Moving the file does not affect them."""
    return row[SIZE], row[MTIME], row[COMPRESSION]


def paths_of(rows: Iterable[Row]) -> list[str]:
    return [row[PATH] for row in rows]


def all_rows(files: FilesByHost) -> Iterator[Row]:
    """Yield the rows of every host."""
    return chain.from_iterable(files.values())


def count_items(lists_by_host: Mapping[str, Sized]) -> int:
    """Return the total number of rows, paths or splits that the hosts have."""
    return sum(len(items) for items in lists_by_host.values())
