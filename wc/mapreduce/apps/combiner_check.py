"""Try an app's combine function on a sample of the input, to see whether it changes the result.

For example, the average of 1, 2 and 6 is 3, but a combine function that averages 2 and 6 first
makes it 2.5. Results count as equal if they only differ in their order or by rounding.
"""

from __future__ import annotations

import random
import re
import reprlib
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any, TypeVar

from faultline_common.files.redaction import printable
from wc.errors import AppError
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.manifests.splits import Split
from wc.mapreduce.apps.loaded_app import FAILURES, App
from wc.mapreduce.formats.readers import SPLITTABLE, ReadOptions, Record, records
from wc.mapreduce.formats.rows import fields
from wc.mapreduce.ordered_encoding import decode, encode

T = TypeVar("T")
#: The sample comes from the beginnings of up to PIECES splits of this size.
PIECES, PIECE_BYTES = 8, 1 << 20
#: The limits on the sample, as (pairs, characters). The second applies if few keys recur.
SMALL, LARGE = (4000, 256 << 10), (100_000, 8 << 20)
#: How many keys to try, and how many of each key's values.
KEYS, VALUES = 20, 100
#: Sampling and comparing each stop after this many seconds, in case the app is slow.
SECONDS = 10
#: Rounding errors can be this large, relative to the largest float that was involved.
TOLERANCE = 1e-7
_NUMBER = re.compile(r"-?\d+(?:\.(\d+))?(?:e[-+]\d+)?")


def evenly(items: Sequence[T]) -> list[T]:
    """Choose up to PIECES items, evenly spaced."""
    return list(items[:: -(-len(items) // PIECES) or 1])


def sample(files: Sequence[InputFile], reader: str) -> dict[str, Split]:
    """Choose the pieces to read. They do not depend on the engine or the number of map tasks."""
    whole = reader not in SPLITTABLE
    manifest = Manifest(PIECE_BYTES, [f._replace(whole=f.whole or whole) for f in evenly(files)])
    return {str(seq): manifest.split(seq) for seq in evenly(range(1, manifest.total + 1))}


def check(app: App, splits: Sequence[Split], encoding: str) -> list[str]:
    """Return a warning if the app's combine function changes its result.

    Raises AppError if it makes a computed number depend on how the input is divided. Other changes
    may be intentional, as in an app that keeps only a sample of the values.
    """
    if not splits:
        return []
    for pairs, characters in (SMALL, LARGE):
        limits = pairs // len(splits), characters // len(splits)
        groups = _groups(app, splits, encoding, *limits).items()
        recurring = sum(len(values[2:]) for _, values in groups)  # An average needs three values.
        if recurring >= KEYS or sum(split.length for split in splits) < limits[0]:
            break
    varied = sorted(groups, key=lambda group: (-len(set(group[1])), -len(group[1])))
    deadline, warnings = time.monotonic() + SECONDS, []
    for key, encoded in varied[:KEYS]:
        if time.monotonic() < deadline:
            warnings += _try_key(app, decode(key), [*map(decode, sorted(encoded))])
    return warnings[:1]


def _groups(
    app: App, splits: Sequence[Split], encoding: str, pairs: int, characters: int
) -> dict[bytes, list[bytes]]:
    """Map the start of each split. Errors are ignored, because the map tasks will report them."""
    groups: dict[bytes, list[bytes]] = defaultdict(list)
    deadline = time.monotonic() + SECONDS
    for split in splits:
        room = pairs
        with suppress(OSError, ValueError):
            for record in _records(split, app.reader, encoding, characters):
                with suppress(*FAILURES):
                    for key, value in islice(app.map(*record), room):
                        room, pair = room - 1, (encode(key), encode(value))
                        if len(values := groups[pair[0]]) < VALUES:
                            values.append(pair[1])
                if time.monotonic() > deadline:
                    return groups
                if not room:
                    break
        if app.reader == "file" and split.length > PIECE_BYTES:
            break  # This reader cannot read part of a file, so one large file has to do.
    return groups


def _records(split: Split, reader: str, encoding: str, characters: int) -> Iterator[Record]:
    """Yield a split's first records. Chunks are built from lines, as a split may be a huge file."""
    options, taken, size = ReadOptions("replace"), [], 0
    kind = "lines" if reader == "chunk" else reader
    for record in records(split, kind, encoding=encoding, options=options):
        taken.append(record)
        if (size := size + len(record[1]) + 1) > characters:
            break
    if reader == "chunk" and taken:
        taken = [(taken[0][0], "".join(f"{line}\n" for _, line in taken))]
    yield from taken


def _try_key(app: App, key: Any, values: list[Any]) -> list[str]:
    """Compare the results of the ways in which a job might combine some sorted values."""
    partial: list[list[Any]] = []

    def combine(items: list[Any]) -> list[Any]:
        partial.append([sum(items)] if app.adds else [*app.combine(key, sorted(items, key=encode))])
        return partial[-1]

    def result(groups: list[list[Any]], rounds: int = 1) -> list[Any] | None:
        try:
            for _ in range(rounds):
                groups = [[*chain.from_iterable(map(combine, filter(None, groups)))]]
            items = sorted(chain.from_iterable(groups), key=encode)
            return list(app.reduce(key, items)) if items else []
        except (AppError, TypeError):
            return None

    state = random.getstate()
    uncombined, together, twice = (result([values], rounds) for rounds in (0, 1, 2))
    cuts = {1, len(values) // 3, len(values) - 1}
    divided = [result([values[:cut], values[cut:]]) for cut in sorted(cuts)]
    if random.getstate() != state or result([values]) != together:
        return []  # The app gives a different result each time anyway.
    path, combined = printable(app.locations.app), [*chain.from_iterable(partial)]
    if uncombined and together is None and _start_with(key, partial and partial[0], values):
        raise AppError(
            f"{path}: combine() yields its key, which reduce() does not expect. Yield only the "
            "value, as in `yield total`."
        )
    scale = max((abs(x) for x in _items((*values, *combined)) if isinstance(x, float)), default=0)
    is_number = all(len(items) == 1 for items in partial) and all(
        isinstance(item, int | float) for item in _items(tuple(combined))
    )
    expected = together if uncombined is None else uncombined
    for other in (together, *divided, twice):
        if expected is None or other is None or _is_same(expected, other, scale):
            continue
        message = (
            f"{path}: combine() changes the result. In a sample of the input, key "
            f"{reprlib.repr(key)} gives {reprlib.repr(expected)}, but {reprlib.repr(other)} if "
            "some of its values are combined first. Remove combine(), or make sure that it can "
            "run any number of times. For an average, pass on a sum and a count, and divide them "
            "in reduce()."
        )
        others = [one for one in divided if one is not None]
        if is_number and together and not all(_is_same(together, one, scale) for one in others):
            raise AppError(message)
        return [message]
    return []


def _start_with(key: Any, combined: list[Any], values: list[Any]) -> bool:
    """Return True if combine() added the key to its values."""
    has_key = [type(value) is tuple and value[:1] == (key,) for value in (*values[:1], *combined)]
    return len(has_key) > 1 and not has_key[0] and all(has_key[1:])


def _items(value: Any) -> Iterator[Any]:
    if isinstance(value, tuple):
        for item in value:
            yield from _items(item)
    else:
        yield value


def _is_same(first: list[Any], second: list[Any], scale: float) -> bool:
    """Compare two results, ignoring order and rounding. ``scale`` is the largest float involved."""
    texts = [" ".join(fields(tuple(result))) for result in (first, second)]
    if sorted(texts[0]) == sorted(texts[1]):
        return True
    numbers = [sorted(_NUMBER.finditer(text), key=lambda match: float(match[0])) for text in texts]
    rest = [sorted(_NUMBER.sub("", text)) for text in texts]
    if rest[0] != rest[1] or len(numbers[0]) != len(numbers[1]):
        return False
    for one, other in zip(*numbers, strict=True):
        a, b, decimals = float(one[0]), float(other[0]), max(len(one[1] or ""), len(other[1] or ""))
        if decimals or scale or "e" in one[0]:  # The last digit may have been rounded either way.
            if abs(a - b) > max(1.5 / 10**decimals, TOLERANCE * max(scale, abs(a))):
                return False
        elif one[0] != other[0]:
            return False
    return True
