"""Count words with a Dask DataFrame that has one partition of Arrow counts per thread.

This is faster than `str.split`, `explode` and `value_counts`, and than adding up the partitions
with `groupby`.
"""

from __future__ import annotations

import dask.dataframe as dd
import pandas as pd
import pyarrow as pa
from answer import Answer, main
from arrow_counts import add_up, count_files, summarize, write_part


def partition(paths: list[str]) -> pd.DataFrame:
    return count_files(paths).to_pandas(types_mapper=pd.ArrowDtype)


def merge(frame: pd.DataFrame) -> pd.DataFrame:
    counts = add_up([pa.Table.from_pandas(frame, preserve_index=False)])
    return counts.to_pandas(types_mapper=pd.ArrowDtype)


def counted(paths: list[str], workers: int) -> pa.Table:
    shares = [paths[start::workers] for start in range(min(workers, len(paths)))]
    # Without `meta`, Dask would count the first partition twice to learn its types.
    empty = partition(["/dev/null"])
    frame = dd.from_map(partition, shares, meta=empty)
    counts = frame.repartition(npartitions=1).map_partitions(merge, meta=empty)
    result = counts.compute(scheduler="threads", num_workers=workers)
    return pa.Table.from_pandas(result, preserve_index=False)


def count(paths: list[str], workers: int) -> Answer:
    return summarize(counted(paths, workers))


def write(paths: list[str], workers: int, directory: str) -> None:
    write_part(counted(paths, workers), directory)


if __name__ == "__main__":
    main(count, write=write)
