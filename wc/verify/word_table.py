"""Word counts as lines of JSON, each [[word, ...], [count, ...]]. No word occurs twice.

A reader needs no dict of all words, which would take most of its time and memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

import msgspec

#: Words in a line: few enough for the processor's cache.
LINE_WORDS = 2000

#: The words of a line, and their counts.
Columns = tuple[list[str], list[int]]


def lines(counts: Mapping[str, int]) -> Iterator[bytes]:
    words, numbers = iter(counts), iter(counts.values())
    while some := list(islice(words, LINE_WORDS)):
        yield msgspec.json.encode([some, list(islice(numbers, LINE_WORDS))]) + b"\n"


def columns(table: Iterable[bytes]) -> Iterator[Columns]:
    """Decode a table's lines. Raises ValueError."""
    return map(msgspec.json.Decoder(Columns).decode, table)


def add(counts: Counter[str], table: Iterable[bytes]) -> Counter[str]:
    """Add a table's lines to ``counts``, and return these."""
    for words, numbers in columns(table):
        for word, number in zip(words, numbers, strict=True):
            counts[word] = counts.get(word, 0) + number
    return counts
