"""Group sorted words by count.

In a large vocabulary, nearly all words share a few small counts. Long lists are therefore sent and
formatted a group at a time, which is several times faster than a word at a time.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from operator import itemgetter

#: A count, and some or all of the words that have it.
Group = tuple[int, list[str]]
GROUP_WORDS = 4096


def grouped(pairs: Iterable[tuple[str, int]]) -> Iterator[Group]:
    """Turn (word, count) pairs into groups of limited size, keeping their order."""
    for count, tied in groupby(pairs, itemgetter(1)):
        remaining = map(itemgetter(0), tied)
        while words := list(islice(remaining, GROUP_WORDS)):
            yield count, words


def tsv_rows(count: int, words: list[str]) -> str:
    """Format a group as rows of TSV.

    Words are quoted as in CSV, because neither pandas nor DuckDB decodes backslash escapes.
    """
    cells = []
    for word in words:
        # These tests are written out, because a regular expression or a call would be slower.
        if not word or '"' in word or "\t" in word or "\n" in word or "\r" in word:
            cells.append('"' + word.replace('"', '""') + '"')
        else:
            cells.append(word)

    rest_of_row = f"\t{count}\n"
    return rest_of_row.join(cells) + rest_of_row
