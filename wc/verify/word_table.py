"""Split texts like `str.split`, and add up their words for `verify`.

In Python, most of a recount's time goes into creating a string for every word and looking it up in
a large dictionary. If it has been built, a small C extension (_counter.c) does that part instead.
FAULTLINE_KERNEL=python turns it off.
"""

import os
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module

from wc.verify.count_table import LINE_WORDS, Columns
from wc.verify.file_text import CHUNK

#: The last character that Python treats as whitespace.
LAST_SPACE = 0x3000

_extension = None
if os.environ.get("FAULTLINE_KERNEL") != "python":
    with suppress(ImportError):
        _extension = import_module("wc.verify._counter")


class Table:
    """Words and their positive counts. The C extension has a class with the same methods."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def add_text(self, text: str, _separators: bytes, keeps_empty: bool, /) -> None:
        self._counts.update(text.split(" " if keeps_empty else None))

    def add(self, words: list[str], counts: list[int], /) -> None:
        for word, count in zip(words, counts, strict=True):
            self._counts[word] = self._counts.get(word, 0) + count

    def pop(self, words: list[str], /) -> list[int]:
        """Remove some words, and return their counts. A word that is not there has a count of 0."""
        return [self._counts.pop(word, 0) for word in words]

    def take(self, limit: int, /) -> Columns:
        """Return up to ``limit`` more words. Do not call any other method afterwards."""
        rows = [self._counts.popitem() for _ in range(min(limit, len(self._counts)))]
        return [word for word, _ in rows], [count for _, count in rows]


def summed(rows: Iterable[Columns] = ()) -> Table:
    """Return a new table with the sum of some counts."""
    table = _new_table()
    for words, counts in rows:
        table.add(words, counts)
    return table


def _new_table() -> Table:
    if _extension is None:
        return Table()

    hash_seed = int.from_bytes(os.urandom(8))
    table: Table = _extension.Table(hash_seed)
    return table


def drain(table: Table) -> Iterator[Columns]:
    """Yield each of a table's words once. The table cannot be used afterwards."""
    while True:
        words, counts = table.take(LINE_WORDS)
        if not words:
            return
        yield words, counts


def count_words(texts: Iterable[str], separator: str | None = None) -> Iterator[Columns]:
    """Count the items of `text.split(separator)` in all texts. The separator is a space or None."""
    table = _new_table()
    separator_flags = _separator_flags(separator)
    keeps_empty_words = separator is not None

    for piece in _pieces(texts, re.compile(separator or r"\s")):
        table.add_text(piece, separator_flags, keeps_empty_words)
    return drain(table)


@cache
def _separator_flags(separator: str | None) -> bytes:
    """Return one byte for each code point, which is 1 if it separates words."""
    flags = bytearray(sys.maxunicode + 1)
    for code_point in range(LAST_SPACE + 1):
        if len(f"a{chr(code_point)}b".split(separator)) > 1:
            flags[code_point] = 1
    return bytes(flags)


def _pieces(texts: Iterable[str], separator: re.Pattern[str]) -> Iterator[str]:
    """Divide long texts at separators, so that their words are never all in memory at once."""
    for text in texts:
        start = 0
        while len(text) - start > 2 * CHUNK:
            cut = separator.search(text, start + CHUNK)
            if not cut:
                break
            yield text[start : cut.start()]
            start = cut.end()
        yield text[start:]
