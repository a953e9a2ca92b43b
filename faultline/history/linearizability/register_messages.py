"""The wording of the findings about a register. Values are given as canonical JSON."""

from __future__ import annotations

from faultline.history.operation import shortened
from faultline_common.wording import plural


def not_linearizable(name: str, conflicting: int, total: int) -> str:
    return f"these {conflicting:,} of {total:,} operations on {name!r} are not linearizable"


def value_of_failed_update(name: str, value: str, kind: str) -> str:
    return f"{name!r} held {shortened(value)}, which was only written by a failed {kind}"


def unwritten_value(name: str, value: str) -> str:
    return f"{name!r} held {shortened(value)}, which had not been written"


def value_of_other_type(name: str, value: str, written: str) -> str:
    return f"{unwritten_value(name, value)} ({shortened(written)} has a different type)"


def unwritten_first_value(name: str, value: str) -> str:
    hint = "if it is the initial value, record it as a write first"
    return f"{unwritten_value(name, value)} ({hint})"


def history_too_long(name: str, operations: int, error: TimeoutError | MemoryError) -> str:
    return f"{_ran_out(name, operations, error)} (increase the time limit)"


def too_many_orders(name: str, operations: int, error: TimeoutError | MemoryError) -> str:
    return f"{_ran_out(name, operations, error)} (use a unique value for each write)"


def _ran_out(name: str, operations: int, error: TimeoutError | MemoryError) -> str:
    resource = "time" if isinstance(error, TimeoutError) else "memory"
    return f"ran out of {resource} while checking {plural(operations, 'operation')} on {name!r}"
