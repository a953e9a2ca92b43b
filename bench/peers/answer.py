"""The command-line interface shared by the peers (the systems we compare faultline against).

    python bench/peers/duckdb_words.py --workers 2 FILE... @LISTING...

A LISTING is a file with one path per line. The output is one line of JSON with the number of
`distinct` words, the `total` word count, and a `digest` of the top 1,000 words (in descending order
of count, then of UTF-8 bytes). Two results are considered equal if all three values match. They are
cheap to compute, so no system has to spend time printing millions of words.
"""

from __future__ import annotations

import argparse
import hashlib
import heapq
import json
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


def main(count: Callable[[list[str], int], Answer]) -> None:
    """Call ``count(paths, workers)`` with the command-line arguments and print the result."""
    parser = argparse.ArgumentParser(description="Count whitespace-separated words.")
    parser.add_argument(
        "--workers", type=int, default=2, help="Number of processes or threads (default: 2)."
    )
    parser.add_argument(
        "files", nargs="+", help="Input files, or @FILE to read one path per line from FILE."
    )
    arguments = parser.parse_args()
    paths: list[str] = []
    for name in arguments.files:
        if name.startswith("@"):
            with open(name[1:], encoding="utf-8") as listing:
                paths += listing.read().splitlines()
        else:
            paths.append(name)
    print(json.dumps(asdict(count(paths, arguments.workers))), flush=True)
