"""What it means for a register to be linearizable, decided by trying every order.

A history is linearizable if some of its operations can be put in a sequence such that:

1. The sequence has every successful operation, no failed one, and any of the unanswered ones.
2. If a successful operation ended before another operation began, it does not come after it.
3. A register that starts with an empty value, and runs the sequence, agrees with every operation.

This shares no code with the real checker.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from faultline.history.operation import FAIL, OK, Operation

#: The empty values that the tests use.
INITIAL_VALUES = (None, 0, "")


def is_possible(operation: Operation, value: object) -> bool:
    """Return True if an operation can succeed while the register holds ``value``."""
    if operation.kind == "read":
        return operation.value == value
    if operation.kind == "swap":
        return operation.value[0] == value
    return True


def value_after(operation: Operation) -> object:
    return operation.value[1] if operation.kind == "swap" else operation.value


def precedes(earlier: Operation, later: Operation) -> bool:
    return earlier.result == OK and earlier.ended < later.began


def is_linearizable(
    history: Sequence[Operation], required: Sequence[Operation] | None = None
) -> bool:
    """Return True if there is a sequence that follows the three rules.

    To check that a witness proves a violation, pass it as ``required``. The sequence may then leave
    out any other operation.
    """
    required = history if required is None else required
    operations = [operation for operation in history if operation.result != FAIL]
    must_appear = {
        index
        for index, operation in enumerate(operations)
        if operation.result == OK and operation in required
    }

    @cache
    def can_finish(value: object, remaining: frozenset[int]) -> bool:
        if not remaining & must_appear:
            return True
        for index in remaining:
            operation = operations[index]
            skipped = {other for other in remaining if precedes(operations[other], operation)}
            if skipped & must_appear or not is_possible(operation, value):
                continue
            if can_finish(value_after(operation), remaining - skipped - {index}):
                return True
        return False

    everything = frozenset(range(len(operations)))
    return any(can_finish(value, everything) for value in INITIAL_VALUES)
