"""The values that reduce() and combine() receive, which can be read more than once.

Some apps treat the values as a collection, and expect each loop to start from the beginning:

    yield sum(values) / sum(1 for _ in values)

Others treat them as an iterator, and expect each loop to continue from the previous one:

    while batch := list(islice(values, 100)):

Both make the same calls, so we look at the line of source that began the previous loop (loops.py).
If that does not settle what the author meant, the loop continues and the job prints a warning.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable, Iterator, Sized
from itertools import chain, islice, pairwise, starmap
from pathlib import Path
from tempfile import SpooledTemporaryFile
from types import CodeType
from typing import Any, cast
from weakref import finalize

from msgspec import msgpack

from wc.mapreduce.encoding import decode_cached
from wc.mapreduce.loops import Loop, Loops

#: How many values to decode at a time.
BATCH = 200
#: A key's values are moved to a temporary file once they exceed this many bytes.
MEMORY_BYTES = 8 << 20


class Values:
    """An iterator that starts again when an app begins another pass over it.

    ``items`` must be a list or a Spool.
    """

    __slots__ = ("_code", "_cursor", "_is_continued", "_items", "_line", "_loops")
    _cursor: Any  # a generator
    _code: CodeType | None

    def __init__(self, items: Iterable[Any], loops: Loops) -> None:
        self._items, self._loops = items, loops
        self._line = 0  # where the latest loop began, or -1 if the app has only called next()

    def __iter__(self) -> Iterator[Any]:
        if not self._line or self._starts_again():
            self._cursor, self._is_continued = _read(self._items), False
        elif self._cursor.gi_suspended or not self._cursor.gi_frame:
            self._is_continued = True
            if self._code and self._previous() is not Loop.STEP:
                self._loops.unclear.add((self._code.co_filename, self._line))
        caller = sys._getframe(1)
        self._code, self._line = caller.f_code, caller.f_lineno
        return self._cursor  # type: ignore[no-any-return]

    def __next__(self) -> Any:
        if not self._line or (self._has_ended() and self._starts_again()):
            self._cursor, self._is_continued = _read(self._items), False
            self._code, self._line = None, -1
        return next(self._cursor)

    def __len__(self) -> int:
        if self._line and not self._starts_again():  # The caller may mean the remaining values.
            raise TypeError("'Values' has no len() after some of them have been read")
        return len(cast(Sized, self._items))

    def __bool__(self) -> bool:
        return True  # Every key has a value.

    def _has_ended(self) -> bool:
        return not self._cursor.gi_frame

    def _previous(self) -> Loop:
        return self._loops.at(self._code.co_filename, self._line) if self._code else Loop.STEP

    def _starts_again(self) -> bool:
        loop = self._previous()
        is_whole = loop is Loop.WHOLE or (loop is Loop.MAY_STOP and self._has_ended())
        return is_whole and not self._is_continued


def _read(items: Iterable[Any]) -> Iterator[Any]:
    yield from items


def stored(encoded: Iterator[bytes], folder: Path) -> Iterable[Any]:
    """Return a key's decoded values, using a temporary file in ``folder`` if there are many."""
    first = list(islice(encoded, BATCH))
    return list(map(decode_cached, first)) if len(first) < BATCH else Spool(first, encoded, folder)


class Spool:
    """Values that may not fit in memory. Several loops can read them at the same time."""

    def __init__(self, batch: list[bytes], rest: Iterator[bytes], folder: Path) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES, dir=str(folder))  # noqa: SIM115
        finalize(self, self._file.close)
        self._offsets, self._count = array("Q", [0]), 0
        while batch:
            self._offsets.append(self._offsets[-1] + self._file.write(msgpack.encode(batch)))
            self._count += len(batch)
            batch = list(islice(rest, BATCH))

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Any]:
        return map(
            decode_cached, chain.from_iterable(starmap(self._batch, pairwise(self._offsets)))
        )

    def _batch(self, begin: int, end: int) -> list[bytes]:
        self._file.seek(begin)
        return msgpack.decode(self._file.read(end - begin), type=list[bytes])
