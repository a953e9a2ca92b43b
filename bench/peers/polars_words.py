"""Count words with the Polars streaming engine by splitting lines on spaces.

The only whitespace in our corpora is spaces and newlines. Splitting on `\\s` would be slower, and
would not quite match str.split(), which also treats U+001C to U+001F as whitespace.
"""

from __future__ import annotations

import os
import sys

from answer import TOP, Answer, answer, main


def count(paths: list[str], _workers: int) -> Answer:
    import polars as pl

    lines = pl.scan_csv(
        paths,
        has_header=False,
        separator="\x01",  # This byte never occurs, so each line is a single column.
        quote_char=None,
        schema={"line": pl.String},
        truncate_ragged_lines=False,
    )
    word = pl.col("line").str.split(" ").alias("word")
    counts = (
        lines.select(word)
        .explode("word")
        .filter(pl.col("word") != "")
        .group_by("word")
        .agg(pl.len().cast(pl.UInt64).alias("n"))
        .collect(engine="streaming")
    )
    top = counts.top_k(TOP, by=["n", "word"])
    return answer(counts.height, counts["n"].sum(), top.rows())


if __name__ == "__main__":
    # polars reads this variable when it is imported.
    if "--workers" in sys.argv:
        os.environ["POLARS_MAX_THREADS"] = sys.argv[sys.argv.index("--workers") + 1]
    main(count)
