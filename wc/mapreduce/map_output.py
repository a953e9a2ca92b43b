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
from typing import Any, BinaryIO, TypeVar
from zlib import crc32

from wc.mapreduce import sorted_runs
from wc.mapreduce.apps.loaded_app import App
from wc.mapreduce.apps.reduce_values import Values
from wc.mapreduce.ordered_encoding import (
    FLOAT,
    NAMED,
    KeyValue,
    NotEncodable,
    Value,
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
ITEM_BYTES = 8
OBJECT_BYTES = 60
KEY_BYTES = 250
#: A list that contains just one of these types can be sorted without encoding its values.
SORTABLE_TYPES = ({int}, {str}, {bytes})
#: The key 4.0 is stored as 4, so that the two are grouped together. To restore the float, the group
#: starts with an extra value that consists of this prefix and the key's typed form. The same goes
#: for named tuples. A key that occurs as both 4 and 4.0 therefore reaches reduce() as 4.0.
TYPED_KEY = b"\0"

#: What a key's values are buffered under: the key itself if it is a string, or else its encoding.
GroupName = str | bytes
T = TypeVar("T")
#: A placeholder that is not identical to any of an app's values.
_NO_VALUE = object()


class MapOutput:
    """Collects a map task's output pairs, spilling to ``folder`` if they don't fit in memory."""

    def __init__(self, app: App, reduces: int, folder: Path) -> None:
        self._app = app
        self._adds = app.adds
        self._reduces = reduces
        self._folder = folder

        #: The values of each key.
        self._groups: dict[GroupName, list[Value]] = {}
        #: The running total of each key. Replaces ``_groups`` if the app uses `combine = sum`.
        self._sums: defaultdict[GroupName, int] = defaultdict(int)
        #: The typed form of each key that cannot be restored from its group name.
        self._typed_keys: dict[bytes, bytes] = {}
        #: The approximate size of the pairs in memory, in bytes.
        self.size = 0
        self._spill_files: list[Path] = []

    def add(self, pairs: Iterable[KeyValue]) -> None:
        """Buffer the pairs produced for one record.

        Raises NotEncodable for an unsupported key or value. Exceptions from ``pairs`` propagate.
        """
        if self._adds:
            self._add_to_sums(pairs)
        else:
            self._add_to_groups(pairs)

    def _add_to_groups(self, pairs: Iterable[tuple[Value, Any]]) -> None:
        """Append each value to the list for its key, and add its estimated memory use to ``size``.

        This is the task's hot loop, so it uses local variables and avoids function calls.
        """
        groups = self._groups
        size = self.size
        previous_value: object = _NO_VALUE
        for pair in pairs:
            key, value = pair

            # Consecutive pairs often share one value object. In that case, `plain_value` and
            # `value_bytes` are still correct from the previous pair.
            if value is not previous_value:
                if type(pair) is not tuple:
                    require_pair(pair)
                previous_value = value

                plain_value = value
                kind = type(value)
                if kind is int:
                    value_bytes = ITEM_BYTES
                elif kind is str or kind is bytes:
                    value_bytes = OBJECT_BYTES + len(value)
                else:
                    is_plain = kind is tuple or kind is float or is_named(value)
                    if not is_plain:
                        plain_value = plain(value)  # combine() must get the same types as reduce().
                    value_bytes = OBJECT_BYTES + 2 * len(encode_typed(plain_value))
            size += value_bytes

            name = key if type(key) is str else self._group_name(key)
            try:
                groups[name].append(plain_value)
            except KeyError:
                groups[name] = [plain_value]
                size += KEY_BYTES + len(name)
        self.size = size

    def _add_to_sums(self, pairs: Iterable[KeyValue]) -> None:
        """Add each value to the total for its key, and add the memory of new keys to ``size``."""
        sums = self._sums
        keys_before = len(sums)
        for key, value in pairs:
            if type(value) is not int:
                value = integer(value)  # noqa: PLW2901
            if type(key) is str:  # A string is its own group name.
                sums[key] += value
            else:
                sums[self._group_name(key)] += value

        new_key_count = len(sums) - keys_before
        if new_key_count:
            # A dict keeps its keys in the order of insertion, so the new ones are at the end.
            new_names = islice(reversed(sums), new_key_count)
            self.size += new_key_count * (KEY_BYTES + ITEM_BYTES) + sum(map(len, new_names))

    def _group_name(self, key: Value) -> GroupName:
        """Return the name to group a key's values under. This is usually the key's encoding.

        Equal keys of different types, such as 4 and 4.0, get the same name.
        """
        typed = encode_typed(key)
        if isinstance(key, str):
            return str.__str__(key)  # Convert a subclass, such as NumPy's, to a plain string.

        # Only floats and named tuples need converting. Searching for their type bytes is quick,
        # and a false positive is harmless.
        if FLOAT not in typed and NAMED not in typed:
            return typed

        # The key 4.0 gets the name of 4, so save the typed key in order to restore the float later.
        # If several typed keys share a name, the greatest wins, whatever the order of the input.
        name, typed_key = comparable(key, typed)
        if typed_key > self._typed_keys.get(name, b""):
            self._typed_keys[name] = typed_key
        return name

    def limit(self) -> None:
        """Combine the buffered pairs, and spill them to disk if they still use too much memory.

        Call this between records once ``size`` exceeds MAX_BYTES. May raise AppError or OSError.
        """
        if self._needs_combining:
            self._combine()
            self.size = sum(_group_bytes(name, values) for name, values in self._groups.items())
        if self.size > MAX_BYTES // 2:
            self._spill()

    def _spill(self) -> None:
        """Move the buffered pairs to a new file of sorted runs."""
        path = self._folder / f"spilled-{len(self._spill_files)}"
        self._spill_files.append(path)
        with path.open("wb") as file:
            sorted_runs.write(file, self._parts())

        self._groups = {}
        self._sums.clear()
        self._typed_keys.clear()
        self.size = 0

    @property
    def _needs_combining(self) -> bool:
        """Whether the app has a combine function to call. `sum` is applied as the pairs arrive."""
        return self._app.combines and not self._adds

    def _combine(self) -> None:
        """Replace each key's values with the results of the app's combine function."""
        for name, values in self._groups.items():
            if isinstance(name, str):  # A string key is its own group name.
                key: Value = name
            else:
                # The name is an encoded key. Prefer the typed key, which tells 4.0 from 4.
                key = decode(self._typed_keys.get(name, name))
            values[:] = self._app.call("combine", key, Values(self._in_order(values)))

        # Drop the keys that have no values left, so that they are not combined again.
        self._groups = {name: values for name, values in self._groups.items() if values}
        self._typed_keys = {
            name: typed for name, typed in self._typed_keys.items() if name in self._groups
        }

    def _in_order(self, values: list[Any]) -> list[Value]:
        """Return the values in the order in which reduce() would get them."""
        if len(values) == 1:
            return values
        if set(map(type, values)) in SORTABLE_TYPES:
            return sorted(values)
        return sorted(values, key=encode)

    def _parts(self) -> Iterator[Iterable[Pair]]:
        """Yield the sorted and encoded pairs for each reduce task in turn."""
        if self._adds:
            return map(self._encode_sums, _partition(self._sums, self._reduces))
        return map(self._encode_groups, _partition(self._groups, self._reduces))

    def _encode_sums(self, part: Iterable[tuple[bytes, int]]) -> Iterator[Pair]:
        """Yield an encoded pair for each key's total, after the key's typed form if it has one."""
        typed_keys = self._typed_keys
        for key, total in part:
            if typed_keys and key in typed_keys:
                yield key, TYPED_KEY + typed_keys[key]
            try:
                yield key, encode_typed(total)
            except NotEncodable as error:  # Oversized integers are not detected until now.
                raise self._app.failure("map", error, f"key {decode(key)!r}") from error

    def _encode_groups(self, part: Iterable[tuple[bytes, list[Value]]]) -> Iterator[Pair]:
        """Yield a (key, encoded value) pair for every value. Each key's values are sorted.

        A key such as 4.0, which is stored as 4, first gets an extra pair with its original type.
        """
        typed_keys = self._typed_keys

        # Consecutive keys often have the same single value, such as a path. Encode it only once.
        cached_value: object = _NO_VALUE
        cached_encoding = b""
        for key, values in part:
            if typed_keys and key in typed_keys:
                yield key, TYPED_KEY + typed_keys[key]
            try:
                if len(values) == 1:
                    if values[0] is not cached_value:
                        cached_value = values[0]
                        cached_encoding = encode(cached_value)
                    yield key, cached_encoding
                else:
                    for encoded_value in sorted(map(encode, values)):
                        yield key, encoded_value
            except NotEncodable as error:  # Oversized integers are not detected until now.
                raise self._app.failure("map", error, f"key {decode(key)!r}") from error

    def write(self, file: BinaryIO) -> list[int]:
        """Write all pairs to ``file`` and return the number of bytes for each reduce task.

        May raise AppError or OSError.
        """
        if self._needs_combining:
            self._combine()

        parts = self._parts()
        if self._spill_files:
            parts = (self._merge_with_spilled(number, part) for number, part in enumerate(parts))
        return sorted_runs.write(file, parts)

    def _merge_with_spilled(self, number: int, buffered: Iterable[Pair]) -> Iterator[Pair]:
        """Merge the buffered pairs for a reduce task with those that were spilled earlier."""
        runs = [sorted_runs.read(path, number) for path in self._spill_files]
        runs.append(_blocks(iter(buffered)))
        return sorted_runs.merge(runs, self._folder)


def _partition(buffered: Mapping[GroupName, T], reduces: int) -> Iterator[list[tuple[bytes, T]]]:
    """Divide the keys among the reduce tasks. Yield each task's share, sorted by encoded key."""
    parts: list[list[tuple[bytes, T]]] = [[] for _ in range(reduces)]
    for name, values in buffered.items():
        key = encode_typed(name) if isinstance(name, str) else name
        # Unlike hash(), crc32() gives the same result in every process.
        parts[crc32(key) % reduces].append((key, values))

    for part in parts:
        part.sort(key=itemgetter(0))
        yield part


def require_pair(pair: T) -> T:
    """Return ``pair``. Raises TypeError for values such as "ab", which only unpack like a pair."""
    if isinstance(pair, str | bytes | dict | set | frozenset):
        raise TypeError(f"Expected a key and a value, got {pair!r}. Use `yield key, value`.")
    return pair


def integer(value: object) -> int:
    """Convert a value to an int for `combine = sum`. Raises TypeError if it is not an integer."""
    number = plain(value)
    if type(number) is not int:
        raise TypeError(
            f"`combine = sum` requires int values, got {type(value).__name__}. Remove it from "
            "the app, and add up the values in reduce()."
        )
    return number


def _group_bytes(name: GroupName, values: list[Value]) -> int:
    """Estimate the memory that a key and its values use."""
    return KEY_BYTES + len(name) + sum(map(_value_bytes, values))


def _value_bytes(value: Value) -> int:
    if type(value) is int:
        return ITEM_BYTES
    return OBJECT_BYTES + 2 * len(encode_typed(value))


def _blocks(pairs: Iterator[Pair]) -> Blocks:
    while block := list(islice(pairs, sorted_runs.BLOCK_PAIRS)):
        yield block
