"""Assign a job's files to origins, about the same number of bytes to each, and decide whether small
files share splits. Pure functions."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from wc.jobs.tasks import Tasks

#: A file as `python -m wc plan` lists it. SIZE, in bytes, and COMPRESSION are positions in the row.
Row = list[Any]
SIZE, COMPRESSION = 1, 3
#: The compression of a row that is a batch of records.
RECORDS = "records"
#: If an origin gets this many files at once, up to FILES_PER_SPLIT small ones share a split. With
#: fewer files each has its own split: that costs at most half a second, and each fails alone.
MANY, FILES_PER_SPLIT = 2000, 64
#: The same for map tasks, each of which starts a process.
MANY_MAPS, FILES_PER_MAP = 16, 1024


def size_of(row: Row) -> int:
    """Return the bytes of a file, or of a batch of its records, whose length is the last item."""
    return int(row[-1] if row[COMPRESSION] == RECORDS else row[SIZE])


def files_per_split(rows: Sequence[Row], tasks: Tasks | None = None) -> int:
    """Return how many of the files added to an origin may share a split; 1 means none share.
    ``tasks`` are those of a map-reduce job."""
    if tasks is None:
        return FILES_PER_SPLIT if len(rows) >= MANY else 1
    # Each map task may skip `most_bad` records, so sharing one would allow fewer.
    shares = tasks.kind == "map" and not tasks.most_bad and len(rows) >= MANY_MAPS
    return FILES_PER_MAP if shares else 1


def assign_files(files: Sequence[Row], origins: Sequence[str]) -> dict[str, list[Row]]:
    """Assign each file, largest first, to the origin with the fewest bytes so far.

    Within an origin the files keep their order. The largest share is at most 4/3 of the best
    possible (Graham, Bounds on multiprocessing timing anomalies, 1969).
    """
    loads = [(0, 0, index) for index in range(len(origins))]  # bytes, files, origin
    sizes = [row[SIZE] for row in files]
    owner = [0] * len(files)
    for number in sorted(range(len(files)), key=sizes.__getitem__, reverse=True):
        load, count, index = loads[0]
        owner[number] = index
        heapq.heapreplace(loads, (load + sizes[number], count + 1, index))
    shares: list[list[Row]] = [[] for _ in origins]
    for row, index in zip(files, owner, strict=True):
        shares[index].append(row)
    return dict(zip(origins, shares, strict=True))
