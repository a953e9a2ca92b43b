"""Try an app's combine function on a sample of the input, to see whether it changes the result.

For example, the average of 1, 2 and 6 is 3, but a combine function that averages 2 and 6 first
makes it 2.5. Results count as equal if they only differ in their order or by rounding.
"""

from __future__ import annotations

import math
import random
import re
import reprlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, TypeVar

from faultline_common.files.redaction import printable
from faultline_common.waiting import Deadline
from faultline_common.wording import sentence
from wc.errors import AppError
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.manifests.splits import Split
from wc.mapreduce.apps.loaded_app import FAILURES, App
from wc.mapreduce.apps.reduce_values import Values
from wc.mapreduce.formats.readers import SPLITTABLE, ReadOptions, Record, records
from wc.mapreduce.formats.rows import fields
from wc.mapreduce.ordered_encoding import Value, decode, encode

T = TypeVar("T")

#: The sample comes from the beginnings of up to PIECES splits of PIECE_BYTES each.
PIECES = 8
PIECE_BYTES = 1 << 20
#: The pairs and characters in a sample. The second size applies if few keys recur in the first.
SAMPLE_SIZES = ((4000, 256 << 10), (100_000, 8 << 20))
#: How many keys to try, and how many of each key's values.
MAX_KEYS = 20
MAX_VALUES = 100
#: Sampling and comparing each stop after this many seconds, in case the app is slow.
SECONDS = 10
#: Rounding errors can be this large, relative to the largest float that was involved.
TOLERANCE = 1e-7
NUMBER = re.compile(r"-?\d+(?:\.(?P<decimals>\d+))?(?:e[-+]\d+)?")


def evenly(items: Sequence[T]) -> list[T]:
    """Choose up to PIECES items, evenly spaced."""
    step = max(1, math.ceil(len(items) / PIECES))
    return list(items[::step])


def sample(files: Sequence[InputFile], reader: str) -> dict[str, Split]:
    """Choose the pieces to read. They do not depend on the engine or the number of map tasks."""
    chosen_files = evenly(files)
    if reader not in SPLITTABLE:
        chosen_files = [file._replace(whole=True) for file in chosen_files]

    manifest = Manifest(PIECE_BYTES, chosen_files)
    return {str(seq): manifest.split(seq) for seq in evenly(range(1, manifest.total + 1))}


def check(app: App, splits: Sequence[Split], encoding: str) -> None:
    """Raise AppError if the app's combine function changes its result.

    The output would then depend on how the input happens to be divided among the map tasks.
    """
    for pairs, characters in SAMPLE_SIZES:
        groups = _map_sample(app, splits, encoding, pairs, characters)
        # It takes three values to expose a wrong average, so a key's first two do not count.
        useful_values = sum(len(values[2:]) for values in groups.values())
        is_tiny_input = sum(split.length for split in splits) * len(splits) < pairs
        if useful_values >= MAX_KEYS or is_tiny_input:
            break

    def variety(key: bytes) -> tuple[int, int]:
        return len(set(groups[key])), len(groups[key])

    deadline = Deadline(SECONDS)
    for key in sorted(groups, key=variety, reverse=True)[:MAX_KEYS]:
        if not deadline.has_passed:
            _check_key(app, decode(key), [decode(value) for value in sorted(groups[key])])


def _map_sample(
    app: App, splits: Sequence[Split], encoding: str, pairs: int, characters: int
) -> dict[bytes, list[bytes]]:
    """Map the start of each split, and return the encoded values of each encoded key.

    The splits share the limits on ``pairs`` and ``characters``. The map tasks report any errors.
    """
    groups: dict[bytes, list[bytes]] = defaultdict(list)
    deadline = Deadline(SECONDS)
    for split in splits:
        room = pairs // len(splits)
        for record in _first_records(split, app.reader, encoding, characters // len(splits)):
            with suppress(*FAILURES):
                for key, value in islice(app.map(*record), room):
                    room -= 1
                    encoded_value = encode(value)
                    values = groups[encode(key)]
                    if len(values) < MAX_VALUES:
                        values.append(encoded_value)
            if not room or deadline.has_passed:
                break

        # The `file` reader cannot read part of a file, so one large file has to do.
        if deadline.has_passed or (app.reader == "file" and split.length > PIECE_BYTES):
            break
    return groups


def _first_records(split: Split, reader: str, encoding: str, characters: int) -> list[Record]:
    """Return a split's first records. Stops once their total length exceeds ``characters``."""
    if reader == "chunk":  # The real chunk could be a whole, huge file.
        lines = _first_records(split, "lines", encoding, characters)
        text = "".join(f"{line}\n" for _, line in lines)
        return [(first_key, text) for first_key, _ in lines[:1]]

    first_records = []
    with suppress(OSError, ValueError):
        for key, value in records(split, reader, encoding=encoding, options=ReadOptions("replace")):
            first_records.append((key, value))
            characters -= len(value) + 1  # The 1 is for the newline.
            if characters < 0:
                break
    return first_records


def _check_key(app: App, key: Value, values: list[Value]) -> None:
    """Raise AppError if combining a key's sorted values changes its result."""
    if app.adds and any(type(value) is not int for value in values):
        return  # The map tasks refuse these values.

    involved = list(values)  # Every value that goes into reduce() or combine().

    def combine(batch: list[Any]) -> list[Value]:
        combined = [sum(batch)] if app.adds else _call(app, "combine", key, batch)
        involved.extend(combined)
        return combined

    def reduce(batch: list[Value]) -> list[Value]:
        return _call(app, "reduce", key, batch)

    results = []
    random_state = random.getstate()
    with suppress(AppError):  # Some apps only work once combine() has run.
        results.append(reduce(values))

    try:
        combined = combine(values)
    except AppError:
        return  # The map tasks report this.

    try:
        combined_result = reduce(combined)
    except AppError as error:
        if not results:
            return
        raise AppError(
            f"{sentence(error)} It only fails after combine(), which must yield the same kind of "
            "value as map(), without the key."
        ) from error
    results.append(combined_result)

    for cut in {1, len(values) // 3, len(values) - 1} - {0, len(values)}:
        with suppress(AppError):
            results.append(reduce(combine(values[:cut]) + combine(values[cut:])))
    with suppress(AppError):
        results.append(reduce(combine(combined)))

    with suppress(AppError):
        if random.getstate() != random_state or reduce(combine(values)) != combined_result:
            return  # The app is not deterministic, so its results cannot be compared.

    largest_float = max(_float_magnitudes(involved), default=0)
    expected, *others = results
    for result in others:
        if not _is_same(expected, result, largest_float):
            raise AppError(
                f"{printable(app.locations.app)}: combine() changes the result. In a sample of the "
                f"input, key {reprlib.repr(key)} gives {reprlib.repr(expected)}, but "
                f"{reprlib.repr(result)} if some of its values are combined first. Remove "
                "combine(), or make sure that it can run any number of times. For an average, pass "
                "on a sum and a count, and divide them in reduce()."
            )


def _call(app: App, function: str, key: Value, values: list[Value]) -> list[Value]:
    """Call reduce() or combine() as a task would: with sorted values, and only if there are any."""
    if not values:
        return []
    return list(app.call(function, key, Values(sorted(values, key=encode))))


def _float_magnitudes(values: Iterable[Value]) -> Iterator[float]:
    for value in values:
        if isinstance(value, tuple):
            yield from _float_magnitudes(value)
        elif isinstance(value, float):
            yield abs(value)


def _is_same(first: list[Value], second: list[Value], largest_float: float) -> bool:
    """Return True if two results would be printed alike, apart from order and rounding.

    ``largest_float`` is the largest float in the computation, which limits the rounding error.
    """
    first_text = " ".join(fields(tuple(first)))
    second_text = " ".join(fields(tuple(second)))
    # Sorting the characters ignores order even in a joined string: "a,b" matches "b,a".
    if sorted(first_text) == sorted(second_text):
        return True
    if sorted(NUMBER.sub("0", first_text)) != sorted(NUMBER.sub("0", second_text)):
        return False

    pairs = zip(_numbers(first_text), _numbers(second_text), strict=True)
    return all(_is_close(left, right, largest_float) for left, right in pairs)


def _is_close(left: re.Match[str], right: re.Match[str], largest_float: float) -> bool:
    """Return True if rounding can explain any difference between two printed numbers."""
    decimals = max(len(left["decimals"] or ""), len(right["decimals"] or ""))
    if not decimals and not largest_float and "e" not in left[0]:
        return left[0] == right[0]  # Integer arithmetic is exact.

    printing_error = 1.5 * 0.1**decimals  # The last digit may have been rounded either way.
    tolerance = max(printing_error, TOLERANCE * largest_float)
    return math.isclose(float(left[0]), float(right[0]), rel_tol=TOLERANCE, abs_tol=tolerance)


def _numbers(text: str) -> list[re.Match[str]]:
    return sorted(NUMBER.finditer(text), key=lambda number: float(number[0]))
