"""The values that reduce() and combine() receive, which can be read more than once.

Some apps treat the values as a collection, and expect each loop to start from the beginning:

    yield sum(values) / sum(1 for _ in values)

Others treat them as an iterator, and expect each loop to continue from the previous one:

    while batch := list(islice(values, 100)):

For a key with a few values, both make exactly the same calls, so only the source can tell them
apart. We go by the code that began the previous loop (loop_analysis.py). This is a guess, so the
job warns whenever a loop follows an unfinished one or finds no values left, and fails if it never
stops starting again. An app avoids the guess with `values = list(values)` or
`values = iter(values)`.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable, Iterator, Sized
from itertools import chain, islice, pairwise, starmap
from pathlib import Path
from tempfile import SpooledTemporaryFile
from types import GeneratorType
from typing import cast
from weakref import finalize

from msgspec import msgpack

from wc.mapreduce.apps.loop_analysis import Loop, Loops, LoopStart
from wc.mapreduce.ordered_encoding import Value, decode_cached

#: How many values to decode at a time.
BATCH = 200
#: A key's values are moved to a temporary file once they exceed this many bytes.
MEMORY_BYTES = 8 << 20
#: After this many passes over one key's values, the app must be waiting for them to run out.
MAX_PASSES = 1_000_000
REMEDY = (
    "Begin the function with `values = list(values)` to start again each time, or with "
    "`values = iter(values)` to continue."
)


class Values:
    """An iterator that starts again when an app begins another pass over it.

    ``items`` must be a list or a Spool.
    """

    __slots__ = ("_cursor", "_is_continued", "_items", "_latest_loop", "_loops", "_passes")
    #: The current pass. It is a generator, so that we can see whether it has started or ended.
    _cursor: GeneratorType[Value, None, None]
    #: Whether a second loop has taken over the current pass after the first had read from it.
    _is_continued: bool

    def __init__(self, items: Iterable[Value], loops: Loops) -> None:
        self._items = items
        self._loops = loops
        self._passes = 0
        #: Where the latest loop began, or None if the app has only called next() in this pass.
        self._latest_loop: LoopStart | None = None

    def __iter__(self) -> Iterator[Value]:
        """Return an iterator for one of the app's loops.

        The loop either begins a new pass from the first value, or continues where the app's latest
        loop stopped. The choice depends on the source code of that latest loop.
        """
        caller = sys._getframe(1)
        new_loop = (caller.f_code, caller.f_lasti)

        if self._passes == 0:
            self._begin_pass()
        elif self._starts_again():
            if not self._has_ended():  # The app may have meant to continue the unfinished loop.
                self._warn_about_latest_loop()
            self._begin_pass()
        else:
            self._continue_pass(new_loop)

        self._latest_loop = new_loop
        return self._cursor

    def __next__(self) -> Value:
        """Return the next value. After a finished loop, this may be the first value again."""
        if self._passes == 0:
            self._begin_pass()
        elif self._latest_loop and self._has_ended():
            self._warn_about_latest_loop()
            if self._starts_again():
                self._begin_pass()
                self._latest_loop = None
        return next(self._cursor)

    def __len__(self) -> int:
        if self._passes and not self._starts_again():  # The caller may mean the remaining values.
            raise TypeError("'Values' has no len() after some of them have been read")
        return len(cast(Sized, self._items))

    def __bool__(self) -> bool:
        return True  # Every key has a value.

    def _begin_pass(self) -> None:
        if self._passes == MAX_PASSES:
            raise RuntimeError(
                f"The values were read from the start {MAX_PASSES:,} times. {REMEDY}"
            )
        self._passes += 1
        self._cursor = _as_generator(self._items)  # type: ignore[assignment]
        self._is_continued = False

    def _continue_pass(self, new_loop: LoopStart) -> None:
        """Hand the current pass to a new loop, and warn if the app may have wanted a new pass."""
        has_ended = self._has_ended()
        self._is_continued = has_ended or self._cursor.gi_suspended

        if self._latest_loop:
            self._warn_about_latest_loop()
        elif has_ended:  # Calls to next() have left nothing for the new loop.
            self._loops.unclear.add(new_loop)

    def _has_ended(self) -> bool:
        return self._cursor.gi_frame is None

    def _warn_about_latest_loop(self) -> None:
        if self._latest_loop:
            self._loops.unclear.add(self._latest_loop)

    def _starts_again(self) -> bool:
        """Return True if the next loop should start from the first value."""
        if not self._latest_loop or self._is_continued:
            return False  # The app is treating the values as an iterator.

        loop = self._loops.at(self._latest_loop)
        if loop is Loop.MAY_STOP:
            return self._has_ended()
        return loop is Loop.WHOLE


def _as_generator(items: Iterable[Value]) -> Iterator[Value]:
    yield from items


def stored(encoded: Iterator[bytes], folder: Path) -> Iterable[Value]:
    """Return a key's decoded values, using a temporary file in ``folder`` if there are many."""
    first_batch = list(islice(encoded, BATCH))
    if len(first_batch) < BATCH:
        return list(map(decode_cached, first_batch))
    return Spool(first_batch, encoded, folder)


class Spool:
    """Values that may not fit in memory. Several loops can read them at the same time."""

    def __init__(self, first_batch: list[bytes], rest: Iterator[bytes], folder: Path) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES, dir=str(folder))  # noqa: SIM115
        finalize(self, self._file.close)
        #: Where each batch begins in the file, followed by the end of the last one.
        self._offsets = array("Q", [0])
        self._count = 0

        batch = first_batch
        while batch:
            size = self._file.write(msgpack.encode(batch))
            self._offsets.append(self._offsets[-1] + size)
            self._count += len(batch)
            batch = list(islice(rest, BATCH))

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Value]:
        batches = starmap(self._read_batch, pairwise(self._offsets))
        return map(decode_cached, chain.from_iterable(batches))

    def _read_batch(self, begin: int, end: int) -> list[bytes]:
        self._file.seek(begin)
        return msgpack.decode(self._file.read(end - begin), type=list[bytes])
