"""The output of a map task: pairs by key in memory, and sorted runs in files beyond its limit.

The limit depends on the pairs alone, not on time or machine: a repeated task must write the same.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO

from wc.mapreduce import runs
from wc.mapreduce.app import App
from wc.mapreduce.encoding import NotEncodable, decode, encode, plain
from wc.mapreduce.runs import Blocks, Pair

#: Approximate memory limit for pairs, in bytes; it is checked after each record.
MOST_BYTES = 96 << 20
#: Bytes of memory for an item of a list, an object, and a key with its list.
ITEM, OBJECT, KEY = 8, 60, 250
#: For lists of one of these types, Python's order is that of the encodings.
ORDERED = ({int}, {str}, {bytes})


def partition_of(key: bytes, reduces: int) -> int:
    """Return the number of the reduce task for an encoded key; the same in every process."""
    return zlib.crc32(key) % reduces


class MapOutput:
    """The pairs of a map task; ``folder`` is for the runs that do not fit into memory."""

    def __init__(self, app: App, reduces: int, folder: Path) -> None:
        self._app = app
        self._reduces = reduces
        self._folder = folder
        self._groups: dict[str | bytes, list[Any]] = {}
        """Values by key: str keys as they are, others encoded, as 1 == 1.0 in a dict."""
        self._sums: defaultdict[str | bytes, int] = defaultdict(int)
        """The sum of the values by key, instead of ``_groups``, if the app adds."""
        self.size = 0
        """Approximate size of the pairs in memory, in bytes."""
        self._spilled: list[Path] = []

    def add(self, pairs: Iterable[tuple[Any, Any]]) -> None:
        """Add a record's pairs. Raises NotEncodable, and what the iterable raises."""
        if self._app.adds:
            self._add_up(pairs)
            return
        groups, size = self._groups, self.size  # locals: most of a task's time is spent here
        last: Any = pairs  # no value; often one object is the value of many pairs
        for key, value in pairs:
            if value is not last:
                last, item = value, value
                kind = type(value)
                if kind is int:
                    cost = ITEM
                elif kind is str or kind is bytes:
                    cost = OBJECT + len(value)
                else:
                    if kind is not tuple and kind is not float:
                        item = plain(value)  # combine gets the same types as reduce
                    cost = OBJECT + 2 * len(encode(item))
            size += cost
            name = key if type(key) is str else encode(key)
            try:
                groups[name].append(item)
            except KeyError:
                groups[name] = [item]
                size += KEY + len(name)
        self.size = size

    def _add_up(self, pairs: Iterable[tuple[Any, int]]) -> None:
        """Add a record's pairs to the sums."""
        sums, before = self._sums, len(self._sums)
        for key, value in pairs:
            if type(value) is not int:
                value = integer(value)  # noqa: PLW2901
            sums[key if type(key) is str else encode(key)] += value
        if new := len(sums) - before:
            self.size += new * (KEY + ITEM) + sum(map(len, islice(reversed(sums), new)))

    def limit(self) -> None:
        """Free memory: combine the pairs, and write them to a file if too many are left. Call this
        between two records, once ``size`` exceeds MOST_BYTES. Raises AppError, OSError."""
        self._combine()
        if self._app.combines and not self._app.adds:
            self.size = sum(
                KEY + len(name) + sum(map(_size_of, values))
                for name, values in self._groups.items()
            )
        if self.size > MOST_BYTES // 2:
            self._spilled.append(self._folder / f"spilled-{len(self._spilled)}")
            with self._spilled[-1].open("wb") as file:
                runs.write(file, self._parts())
            self._groups, self.size = {}, 0
            self._sums.clear()

    def _combine(self) -> None:
        if not self._app.combines or self._app.adds:
            return
        for name, values in self._groups.items():
            key = name if isinstance(name, str) else decode(name)
            values[:] = self._app.combine(key, _in_order(values))
        # A key that is left without values must not be combined again.
        self._groups = {name: values for name, values in self._groups.items() if values}

    def _parts(self) -> Iterator[Iterable[Pair]]:
        """Yield the sorted pairs of each reduce task."""
        parts: list[list[tuple[bytes, Any]]] = [[] for _ in range(self._reduces)]
        pairs: Mapping[str | bytes, Any] = self._sums if self._app.adds else self._groups
        for name, values in pairs.items():
            key = encode(name) if isinstance(name, str) else name
            parts[partition_of(key, self._reduces)].append((key, values))
        for part in parts:
            part.sort(key=itemgetter(0))
            yield self._encoded(part)

    def _encoded(self, part: Iterable[tuple[bytes, Any]]) -> Iterator[Pair]:
        """Yield the pairs of keys with a list of values or, if the app adds, a sum."""
        adds = self._app.adds
        for key, values in part:
            try:
                if adds:
                    yield key, encode(values)
                elif len(values) == 1:
                    yield key, encode(values[0])
                else:
                    for value in sorted(map(encode, values)):
                        yield key, value
            except NotEncodable as error:  # an integer: its size is not looked at before
                raise self._app.failure("map", error, f"key {decode(key)!r}") from error

    def write(self, file: BinaryIO) -> list[int]:
        """Write all pairs. Return the bytes of each part. Raises AppError, OSError."""
        self._combine()
        parts = self._parts()
        if self._spilled:
            parts = (self._with_spilled(number, part) for number, part in enumerate(parts))
        return runs.write(file, parts)

    def _with_spilled(self, number: int, part: Iterable[Pair]) -> Iterator[Pair]:
        spilled = [runs.read(path, number) for path in self._spilled]
        return runs.merge([*spilled, _blocks(iter(part))], self._folder)


def integer(value: Any) -> int:
    """Return a value that `combine = sum` may add up, as an int. Raises TypeError."""
    number = plain(value)
    if type(number) is not int:
        raise TypeError(f"`combine = sum` requires int values, got {type(value).__name__}.")
    return number


def _size_of(value: Any) -> int:
    return ITEM if type(value) is int else OBJECT + 2 * len(encode(value))


def _in_order(values: Sequence[Any]) -> Iterator[Any]:
    if len(values) == 1:
        return iter((values[0],))
    return iter(sorted(values, key=None if set(map(type, values)) in ORDERED else encode))


def _blocks(pairs: Iterator[Pair]) -> Blocks:
    while block := list(islice(pairs, 1000)):
        yield block
