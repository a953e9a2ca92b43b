"""Warn about changes that clients will not see. This never affects what they do."""

import dis
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import CodeType, FunctionType
from typing import Any

from faultline.testing.clients.globals_snapshot import is_a, parts_of


@contextmanager
def warning_of_changes(client: object) -> Iterator[None]:
    """Warn if the block changes a variable that the client function refers to."""
    before = _variables(client)
    yield
    after = _variables(client)
    if changed := sorted(name for name in before if after.get(name, before[name]) != before[name]):
        warnings.warn(
            f"The test changed {', '.join(changed)} while its clients were running, but they kept"
            " the value from when they started. Pass such changes through a file or your system.",
            stacklevel=1,
        )


def _variables(client: Any) -> dict[str, object]:
    """Return a copy of the plain data in a function's globals and closure, by name."""
    if not is_a(function := getattr(client, "func", client), FunctionType):
        return {}
    values = {name: function.__globals__.get(name) for name in _globals(function.__code__)}
    cells = parts_of(function)
    values |= {name: cells.get(number) for number, name in enumerate(function.__code__.co_freevars)}
    with suppress(RecursionError, RuntimeError):  # it is circular, or a thread is changing it
        return {name: _copy(value) for name, value in values.items()}
    return {}


def _globals(code: CodeType) -> Iterator[str]:
    yield from (one.argval for one in dis.get_instructions(code) if one.opname == "LOAD_GLOBAL")
    for nested in code.co_consts:
        if isinstance(nested, CodeType):
            yield from _globals(nested)


def _copy(value: Any) -> object:
    """Copy plain data for comparison. Other objects, such as connections, all become None."""
    if is_a(value, (dict, list, tuple)):
        return {key: _copy(part) for key, part in parts_of(value).items()}
    if is_a(value, threading.Event):
        return value.is_set()
    if is_a(value, set):
        return frozenset(value)
    return repr(value) if is_a(value, (str, bytes, int, float)) else None
