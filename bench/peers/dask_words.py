"""Count words with a Dask bag that has one partition per thread, using Arrow's compute kernels.

This is faster than `frequencies`, and than a Counter in each process.
"""

from __future__ import annotations

import dask.bag
import pyarrow as pa
from answer import Answer, main
from arrow_counts import add_up, count_files, summarize, write_part


def counted(paths: list[str], workers: int) -> pa.Table:
    counts = dask.bag.from_sequence(paths, npartitions=workers).reduction(count_files, add_up)
    return counts.compute(scheduler="threads", num_workers=workers)


def count(paths: list[str], workers: int) -> Answer:
    return summarize(counted(paths, workers))


def write(paths: list[str], workers: int, directory: str) -> None:
    write_part(counted(paths, workers), directory)


if __name__ == "__main__":
    main(count, write=write)
