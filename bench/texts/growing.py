"""Extend real text to any length, with a vocabulary that keeps growing.

Simply repeating a text adds no new words, whereas real text keeps bringing new names, numbers and
typos. So each repetition adds a different suffix to some of the rare words, and leaves the common
words alone. Debian's documentation has 2.8 million distinct words in 390 MB, which grows to about
11 million at 3.9 GB and 24 million at 10 GB.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from string import ascii_lowercase

#: A word is rare if it occurs at most this many times in the source text.
RARE = 10
#: The number of new words in each repetition, as a fraction of the source text's vocabulary.
GROWTH = 0.31
#: A placeholder for the suffix. It never occurs in the source text.
MARK = b"\0"
BLOCK_BYTES = 1 << 20


def growing_text(source: Path, seed: int) -> Iterator[bytes]:
    """Yield blocks of text indefinitely, starting with the unchanged contents of ``source``."""
    yield from _blocks(source)
    marked = _mark_rare_words(source, seed)
    for length in itertools.count(2):
        for letters in itertools.product(ascii_lowercase.encode(), repeat=length):
            for block in marked:
                yield block.replace(MARK, bytes(letters))


def _blocks(source: Path) -> Iterator[bytes]:
    """Read a file in blocks of whole lines."""
    with source.open("rb") as file:
        while block := file.read(BLOCK_BYTES) + file.readline():
            yield block


def _mark_rare_words(source: Path, seed: int) -> list[bytes]:
    """Return the blocks of a file, with MARK after every occurrence of some of its rare words."""
    counts: Counter[bytes] = Counter()
    for block in _blocks(source):
        counts.update(block.split())
    rare = [word for word, count in counts.items() if count <= RARE]
    chosen = random.Random(seed).sample(rare, min(len(rare), round(GROWTH * len(counts))))
    marked = {word: word + MARK for word in chosen}
    blocks = []
    for block in _blocks(source):
        words = block.replace(b"\n", b" \n ").split(b" ")
        blocks.append(b" ".join(map(marked.get, words, words)).replace(b" \n ", b"\n"))
    return blocks
