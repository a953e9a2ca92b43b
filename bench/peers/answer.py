"""The command-line interface shared by the peers (the systems we compare faultline against).

    python bench/peers/duckdb_words.py --workers 2 FILE... @LISTING...

A LISTING is a file with one path per line. The output is one line of JSON with the number of
`distinct` words, the `total` word count, and a `digest` of the top 1,000 words (in descending order
of count, then of UTF-8 bytes). Two results are considered equal if all three values match. They are
cheap to compute, so no system has to spend time printing millions of words.

DuckDB and ClickHouse also count the `text` column of files named *.csv, and can export counts:

    python bench/peers/duckdb_words.py --database DB FILE...       # count, and store the counts
    python bench/peers/duckdb_words.py --database DB --output TSV  # write them, most frequent first

DuckDB also counts the `text` field of files named *.jsonl. ClickHouse, Dask and Spark can write all
the counts, in any order, to TSV files named part-* in a new directory:

    python bench/peers/spark_words.py --parts DIRECTORY FILE...
"""

from __future__ import annotations

import argparse
import hashlib
import heapq
import json
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

TOP = 1000


@dataclass(frozen=True)
class Answer:
    """A summary of a word count, used to compare results between systems."""

    distinct: int
    total: int
    digest: str


def answer(distinct: int, total: int, top: Iterable[Any]) -> Answer:
    """Build an Answer from the totals and the top (word, count) pairs, which need not be sorted."""
    rows = sorted(((int(count), str(word)) for word, count in top), reverse=True)
    return Answer(
        int(distinct), int(total), hashlib.sha256(json.dumps(rows).encode()).hexdigest()[:16]
    )


def answer_of(counts: Mapping[str, int]) -> Answer:
    """Build an Answer from a complete mapping of words to counts.

    Ties are broken by string order, which is the same as UTF-8 byte order.
    """
    top = heapq.nlargest(TOP, counts.items(), key=lambda row: (row[1], row[0]))
    return answer(len(counts), sum(counts.values()), top)


def literal(text: str) -> str:
    """Quote a string for use in SQL."""
    return "'" + text.replace("'", "''") + "'"


def main(
    count: Callable[[list[str], int], Answer],
    store: Callable[[list[str], int, str], None] | None = None,
    export: Callable[[str, int, str], None] | None = None,
    write: Callable[[list[str], int, str], None] | None = None,
) -> None:
    """Call ``count(paths, workers)`` with the command-line arguments and print the result.

    A database also provides ``store(paths, workers, database)`` and
    ``export(database, workers, output)``. A system that supports --parts provides
    ``write(paths, workers, directory)``.
    """
    parser = argparse.ArgumentParser(description="Count whitespace-separated words.")
    parser.add_argument(
        "--workers", type=int, default=2, help="Number of processes or threads (default: 2)."
    )
    parser.add_argument(
        "files", nargs="*", help="Input files, or @FILE to read one path per line from FILE."
    )
    if store:
        parser.add_argument("--database", help="Store the counts here instead of summarizing them.")
        parser.add_argument("--output", help="Export the counts in --database to this TSV file.")
    if write:
        parser.add_argument("--parts", help="Write all the counts to files in this new directory.")
    arguments = parser.parse_args()
    if export and arguments.output:
        if not arguments.database:
            parser.error("--output requires --database.")
        export(arguments.database, arguments.workers, arguments.output)
        return
    if not arguments.files:
        parser.error("At least one input file is required.")
    paths: list[str] = []
    for name in arguments.files:
        if name.startswith("@"):
            with open(name[1:], encoding="utf-8") as listing:
                paths += listing.read().splitlines()
        else:
            paths.append(name)
    if store and arguments.database:
        store(paths, arguments.workers, arguments.database)
    elif write and arguments.parts:
        os.mkdir(arguments.parts)
        write(paths, arguments.workers, arguments.parts)
    else:
        print(json.dumps(asdict(count(paths, arguments.workers))), flush=True)
