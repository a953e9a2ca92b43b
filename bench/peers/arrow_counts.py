"""Count words with Arrow's compute kernels, for the two Dask peers.

The kernels release the GIL, so Dask can run them in threads and never has to pickle the counts. The
counts are tables with the columns `word` and `n`.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
from answer import TOP, Answer, answer


def count_files(paths: Iterable[str]) -> pa.Table:
    return add_up(map(_count_file, paths))


def _count_file(path: str) -> pa.Table:
    text = pa.array([Path(path).read_bytes()]).view(pa.string())
    counts = pc.ascii_split_whitespace(text).flatten().value_counts()
    table = pa.table(counts.flatten(), names=["word", "n"])
    return table.filter(pc.not_equal(table["word"], ""))


def add_up(tables: Iterable[pa.Table]) -> pa.Table:
    words = pa.concat_tables(tables).group_by("word", use_threads=False)
    return words.aggregate([("n", "sum")]).rename_columns({"n_sum": "n"})


def summarize(counts: pa.Table) -> Answer:
    top = counts.take(pc.top_k_unstable(counts, TOP, ["n", "word"])).to_pydict()
    return answer(len(counts), pc.sum(counts["n"]).as_py(), zip(top["word"], top["n"], strict=True))


def write_part(counts: pa.Table, directory: str) -> None:
    options = pyarrow.csv.WriteOptions(include_header=False, delimiter="\t")
    pyarrow.csv.write_csv(counts, f"{directory}/part-0", options)
