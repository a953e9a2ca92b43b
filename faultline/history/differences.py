"""Say where two long values differ, since a message only shows how each of them starts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from os.path import commonprefix
from typing import Any

from faultline.history.arguments import restored
from faultline.history.operation import OK, READS, SHOWN, Operation, grouped, shortened
from faultline.history.values import canonical, plain

#: How many of the characters before a difference between two strings are shown.
CONTEXT_CHARACTERS = 10
#: Stands for an item that only the other list or dictionary has.
_MISSING = object()


def hidden_difference(first: object, second: object) -> str:
    """Describe the first difference between two records, for appending to a message.

    Returns "" if both are short enough to be compared at a glance.
    """
    if max(len(repr(first)), len(repr(second))) <= SHOWN:
        return ""
    difference = _first_difference(first, second)
    return f" (first difference at {difference})" if difference else ""


def lookalike_notes(operations: Sequence[Operation], zero: float) -> Iterator[str]:
    """Yield a line for each value that differs from an earlier one, but is abridged the same way.

    Times are shown in seconds since the timestamp ``zero``.
    """
    values = [(operation, value) for operation in operations for value in _values(operation)]
    long_values = [entry for entry in values if len(repr(entry[1])) > SHOWN]
    for lookalikes in grouped(long_values, lambda entry: repr(entry[1])[: SHOWN // 2]).values():
        first_operation, first_value = lookalikes[0]
        noted = {canonical(first_value)}
        for operation, value in lookalikes[1:]:
            text = canonical(value)
            if text not in noted and (difference := _first_difference(first_value, value)):
                noted.add(text)
                times = f"{first_operation.began - zero:.3f} s and {operation.began - zero:.3f} s"
                yield f"The values at {times} first differ at {difference}"


def _values(operation: Operation) -> list[Any]:
    """Return the records of the values that the description of an operation shows."""
    if operation.kind == "read_all" or (operation.kind in READS and operation.result != OK):
        return []
    values = operation.value if operation.kind == "swap" else [operation.value]
    return [plain(value) for value in (*operation.arguments, *values)]


def _first_difference(first: object, second: object) -> str:
    """Return text such as "[57]: 'a' versus 'b'", or "" if the records have nothing in common."""
    path = ""
    while part := _differing_part(first, second):
        index, first, second = part
        path += index

    if isinstance(first, str) and isinstance(second, str):
        start = len(commonprefix([first, second])) - CONTEXT_CHARACTERS  # noqa: RUF071
        if start > 0:
            path += f"[{start}:]"
            first = first[start:]
            second = second[start:]
    return f"{path}: {_shown(first)} versus {_shown(second)}" if path else ""


def _differing_part(first: object, second: object) -> tuple[str, object, object] | None:
    """Return the subscript at which two lists or dictionaries first differ, and their items."""
    if isinstance(first, list) and isinstance(second, list):
        for index, (one, other) in enumerate(zip_longest(first, second, fillvalue=_MISSING)):
            if _differ(one, other):
                return f"[{index}]", one, other

    if isinstance(first, dict) and isinstance(second, dict):
        for key in first | second:
            one = first.get(key, _MISSING)
            other = second.get(key, _MISSING)
            if _differ(one, other):
                return f"[{shortened(repr(key))}]", one, other
    return None


def _differ(first: object, second: object) -> bool:
    if first == second:
        return False
    return _MISSING in (first, second) or canonical(first) != canonical(second)  # NaN equals NaN


def _shown(record: object) -> str:
    return "nothing" if record is _MISSING else shortened(repr(restored(record)))
