"""Balance a job's files across hosts by size, and decide when files share a split."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import TYPE_CHECKING

from wc.requests.input_requests import Row

if TYPE_CHECKING:
    from wc.jobs.reading import Reading
    from wc.jobs.tasks import Tasks

#: The indexes of a row's size in bytes, and of its compression.
SIZE, COMPRESSION = 1, 3
#: The COMPRESSION value that marks a row as a batch of records.
RECORDS = "records"
#: When an origin receives at least MANY files, up to FILES_PER_SPLIT small files share a split.
#: Otherwise each file gets its own split, which costs at most half a second and isolates failures.
MANY, FILES_PER_SPLIT = 2000, 64
#: The corresponding limits for map tasks, which each start a process.
MANY_MAPS, FILES_PER_MAP = 16, 1024


def size_of(row: Row) -> int:
    """Return the size in bytes of a file or a batch of records."""
    return int(row[-1] if row[COMPRESSION] == RECORDS else row[SIZE])


def files_per_split(rows: Sequence[Row], reading: Reading, tasks: Tasks | None = None) -> int:
    """Return the maximum number of files that can share a split.

    ``rows`` lists the files being assigned to one host. Pass ``tasks`` for a map-reduce job.
    """
    if reading.is_csv:  # each file has its own header
        return 1
    if tasks is None:
        return FILES_PER_SPLIT if len(rows) >= MANY else 1
    # The `most_bad` limit is per task, so grouping files would allow fewer bad records in total.
    shares = tasks.kind == "map" and not tasks.most_bad and len(rows) >= MANY_MAPS
    return FILES_PER_MAP if shares else 1


def assign_files(files: Sequence[Row], origins: Sequence[str]) -> dict[str, list[Row]]:
    """Assign each file, largest first, to the host with the fewest bytes so far.

    Each host's files stay in their original order. The busiest host gets at most a third more data
    than it would in an optimal assignment (Graham, "Bounds on multiprocessing timing anomalies",
    1969).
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
