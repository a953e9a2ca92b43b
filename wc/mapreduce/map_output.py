"""Buffer a map task's output in memory, spilling sorted runs to disk when it grows too large.

The decision to spill depends only on the data, never on timing or the machine, because rerunning a
task must produce identical output.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO
from zlib import crc32

from wc.mapreduce import sorted_runs
from wc.mapreduce.apps.loaded_app import App
from wc.mapreduce.ordered_encoding import (
    FLOAT,
    NAMED,
    NotEncodable,
    comparable,
    decode,
    encode,
    encode_typed,
    is_named,
    plain,
)
from wc.mapreduce.sorted_runs import Blocks, Pair

#: The approximate memory limit for buffered pairs, in bytes. It is checked after each record.
MAX_BYTES = 96 << 20
#: Estimated memory use, in bytes, of a list item, an object, and a dict key with its list.
ITEM, OBJECT, KEY = 8, 60, 250
#: A list that contains just one of these types can be sorted without encoding its values.
ORDERED = ({int}, {str}, {bytes})
#: The key 4.0 is stored as 4, so that the two are grouped together. To restore the float, the group
#: starts with an extra value that consists of this prefix and the key's typed form. The same goes
#: for named tuples. A key that occurs as both 4 and 4.0 therefore reaches reduce() as 4.0.
TYPED_KEY = b"\0"


class MapOutput:
    """Collects a map task's output pairs, spilling to ``folder`` if they don't fit in memory."""

    def __init__(self, app: App, reduces: int, folder: Path, *, typed: bool = False) -> None:
        """Set ``typed`` to keep ints and floats apart, as version 1 jobs do."""
        self._is_typed = typed
        self._encode = encode_typed if typed else encode
        self._typed_keys: dict[bytes, bytes] = {}
        self._app = app
        self._reduces = reduces
        self._folder = folder
        self._groups: dict[str | bytes, list[Any]] = {}
        """Values grouped by key. Keys other than strings are encoded."""
        self._sums: defaultdict[str | bytes, int] = defaultdict(int)
        """The running total for each key. Replaces ``_groups`` if the app uses `combine = sum`."""
        self.size = 0
        """Approximate size of the pairs in memory, in bytes."""
        self._spilled: list[Path] = []

    def add(self, pairs: Iterable[tuple[Any, Any]]) -> None:
        """Buffer the pairs produced for one record.

        Raises NotEncodable for an unsupported key or value. Exceptions from ``pairs`` propagate.
        """
        if self._app.adds:
            self._add_up(pairs)
            return
        groups, size = self._groups, self.size  # Use locals, because this is the task's hot loop.
        last: Any = pairs  # A sentinel. Consecutive pairs often share the same value object.
        for pair in pairs:
            key, value = pair
            if value is not last:
                if type(pair) is not tuple:
                    require_pair(pair)
                last, item = value, value
                kind = type(value)
                if kind is int:
                    cost = ITEM
                elif kind is str or kind is bytes:
                    cost = OBJECT + len(value)
                else:
                    if kind is not tuple and kind is not float and not is_named(value):
                        item = plain(value)  # combine gets the same types as reduce
                    cost = OBJECT + 2 * len(encode_typed(item))
            size += cost
            name = key if type(key) is str else self._name(key)
            try:
                groups[name].append(item)
            except KeyError:
                groups[name] = [item]
                size += KEY + len(name)
        self.size = size

    def _add_up(self, pairs: Iterable[tuple[Any, int]]) -> None:
        """Add each value to the running total for its key."""
        sums, before = self._sums, len(self._sums)
        for key, value in pairs:
            if type(value) is not int:
                value = integer(value)  # noqa: PLW2901
            sums[key if type(key) is str else self._name(key)] += value
        if new := len(sums) - before:
            self.size += new * (KEY + ITEM) + sum(map(len, islice(reversed(sums), new)))

    def _name(self, key: Any) -> str | bytes:
        """Return the name to group a key under. Equal keys get the same name."""
        name = encode_typed(key)
        if self._is_typed:
            return name
        if isinstance(key, str):  # a subclass, such as NumPy's
            return str.__str__(key)
        if FLOAT in name or NAMED in name:
            name, typed = comparable(key, name)
            if typed > self._typed_keys.get(name, b""):
                self._typed_keys[name] = typed
        return name

    def limit(self) -> None:
        """Combine the buffered pairs, and spill them to disk if they still use too much memory.

        Call this between records once ``size`` exceeds MAX_BYTES. May raise AppError or OSError.
        """
        self._combine()
        if self._app.combines and not self._app.adds:
            self.size = sum(
                KEY + len(name) + sum(map(_size_of, values))
                for name, values in self._groups.items()
            )
        if self.size > MAX_BYTES // 2:
            self._spilled.append(self._folder / f"spilled-{len(self._spilled)}")
            with self._spilled[-1].open("wb") as file:
                sorted_runs.write(file, self._parts())
            self._groups, self.size = {}, 0
            self._sums.clear()
            self._typed_keys.clear()

    def _combine(self) -> None:
        if not self._app.combines or self._app.adds:
            return
        for name, values in self._groups.items():
            key = name if isinstance(name, str) else decode(self._typed_keys.get(name, name))
            values[:] = self._app.combine(key, self._in_order(values))
        # A key that is left without values must not be combined again.
        self._groups = {name: values for name, values in self._groups.items() if values}
        self._typed_keys = {n: key for n, key in self._typed_keys.items() if n in self._groups}

    def _in_order(self, values: list[Any]) -> list[Any]:
        if len(values) == 1:
            return values
        return sorted(values, key=None if set(map(type, values)) in ORDERED else self._encode)

    def _parts(self) -> Iterator[Iterable[Pair]]:
        """Yield the sorted pairs for each reduce task in turn."""
        parts: list[list[tuple[bytes, Any]]] = [[] for _ in range(self._reduces)]
        pairs: Mapping[str | bytes, Any] = self._sums if self._app.adds else self._groups
        reduces = self._reduces
        for name, values in pairs.items():
            key = encode_typed(name) if isinstance(name, str) else name
            parts[crc32(key) % reduces].append((key, values))  # stable across processes
        for part in parts:
            part.sort(key=itemgetter(0))
            yield self._encoded(part)

    def _encoded(self, part: Iterable[tuple[bytes, Any]]) -> Iterator[Pair]:
        """Encode the buffered output and yield it as (key, value) pairs.

        ``part`` contains (key, values) items, or (key, total) items if the app uses `combine =
        sum`.
        """
        adds, encode, typed_keys = self._app.adds, self._encode, self._typed_keys
        last, encoded = None, b""
        for key, values in part:
            if typed_keys and key in typed_keys:
                yield key, TYPED_KEY + typed_keys[key]
            try:
                if adds:
                    yield key, encode_typed(values)
                elif len(values) == 1:
                    if values[0] is not last:  # Many keys may share one value, such as a path.
                        last, encoded = values[0], encode(values[0])
                    yield key, encoded
                else:
                    for value in sorted(map(encode, values)):
                        yield key, value
            except NotEncodable as error:  # Oversized integers are not detected until now.
                raise self._app.failure("map", error, f"key {decode(key)!r}") from error

    def write(self, file: BinaryIO) -> list[int]:
        """Write all pairs to ``file`` and return the number of bytes for each reduce task.

        May raise AppError or OSError.
        """
        self._combine()
        parts = self._parts()
        if self._spilled:
            parts = (self._with_spilled(number, part) for number, part in enumerate(parts))
        return sorted_runs.write(file, parts)

    def _with_spilled(self, number: int, part: Iterable[Pair]) -> Iterator[Pair]:
        spilled = [sorted_runs.read(path, number) for path in self._spilled]
        return sorted_runs.merge([*spilled, _blocks(iter(part))], self._folder)


def require_pair(pair: Any) -> Any:
    """Return ``pair``. Raises TypeError for values such as "ab", which only unpack like a pair."""
    if isinstance(pair, str | bytes | dict | set | frozenset):
        raise TypeError(f"Expected a key and a value, got {pair!r}. Use `yield key, value`.")
    return pair


def integer(value: Any) -> int:
    """Convert a value to an int for `combine = sum`. Raises TypeError if it is not an integer."""
    number = plain(value)
    if type(number) is not int:
        raise TypeError(
            f"`combine = sum` requires int values, got {type(value).__name__}. Remove it from "
            "the app, and add up the values in reduce()."
        )
    return number


def _size_of(value: Any) -> int:
    return ITEM if type(value) is int else OBJECT + 2 * len(encode_typed(value))


def _blocks(pairs: Iterator[Pair]) -> Blocks:
    while block := list(islice(pairs, 1000)):
        yield block
