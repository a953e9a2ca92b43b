"""A streaming file format for word counts.

Each line is JSON of the form [[word, ...], [count, ...]], and each word appears only once. Readers
can work line by line, which avoids the time and memory needed to build a large dictionary.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

import msgspec

#: Words per line, chosen so that a line fits in the CPU cache.
LINE_WORDS = 2000

#: The words on one line and their counts.
Columns = tuple[list[str], list[int]]


def lines(counts: Mapping[str, int]) -> Iterator[bytes]:
    """Encode some counts as the lines of a table."""
    remaining_words = iter(counts)
    remaining_numbers = iter(counts.values())
    while words := list(islice(remaining_words, LINE_WORDS)):
        numbers = list(islice(remaining_numbers, LINE_WORDS))
        yield line((words, numbers))


def line(words_and_counts: Columns) -> bytes:
    return msgspec.json.encode(words_and_counts) + b"\n"


def columns(table: Iterable[bytes]) -> Iterator[Columns]:
    """Decode each line of a table into (words, counts). Raises ValueError if a line is invalid."""
    return map(msgspec.json.Decoder(Columns).decode, table)


def to_counter(rows: Iterable[Columns]) -> Counter[str]:
    """Add up some counts in a dictionary."""
    counts: Counter[str] = Counter()
    for words, numbers in rows:
        for word, number in zip(words, numbers, strict=True):
            counts[word] = counts.get(word, 0) + number
    return counts
