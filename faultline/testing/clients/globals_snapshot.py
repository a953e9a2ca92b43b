"""Snapshots that give clients the same global values as the test.

A client imports modules from scratch, so it gets its own connections, locks and thread pools. But
it would also get its own `KEY = uuid4()`, and miss anything that the test changed after the import.
So whenever a client imports one of the user's modules, it asks the test for a snapshot of that
module (capture_globals.py) and replaces any values that differ (restore_globals.py). Both sides
inspect values with the functions in this module.

Installed packages keep process-specific state in their globals, so their snapshots contain only the
values that were changed with `monkeypatch` or `mock.patch`.
"""

from __future__ import annotations

import io
import marshal
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import CodeType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

import cloudpickle  # type: ignore[import-untyped]

#: Values of these types are updated in place, because other objects refer to them.
DEFINITIONS = (ModuleType, type, FunctionType, staticmethod, classmethod)
#: Attributes that hold state but are not listed by `vars`.
HIDDEN: dict[type, tuple[str, ...]] = {
    FunctionType: ("__defaults__", "__kwdefaults__"),
    MethodType: ("__self__",),
    staticmethod: ("__func__",),
    classmethod: ("__func__",),
    partial: ("func", "args", "keywords"),
}
#: The names under which libraries keep the server that a connection leads to.
SETTINGS = ("host", "port", "db", "database", "url", "base_url", "dsn")


@dataclass(eq=False)
class Snapshot:
    """A value as the test sees it.

    - ``identity``: its `id()` in the test's process.
    - ``origin``: the result of `origin_of`.
    - ``pickled``: the value, or None if it cannot be pickled.
    - ``parts``: snapshots of its attributes or items, if it has to be updated in place. None marks
      a part that the test has deleted.
    - ``patched``: the keys of the parts that the test has patched.
    - ``settings``: the result of `settings_of`, if the value cannot be pickled.
    """

    identity: int
    origin: str
    pickled: bytes | None
    parts: dict[Any, Snapshot | None] = field(default_factory=dict)
    patched: frozenset[Any] = frozenset()
    settings: dict[str, Any] = field(default_factory=dict)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: object) -> object:
        if isinstance(value, CodeType):  # cloudpickle drops the file's name, which tracebacks need
            return marshal.loads, (marshal.dumps(value),)
        return super().reducer_override(value)


def dumps(value: object) -> bytes:
    """Pickle a value, which may contain lambdas and nested functions."""
    _Pickler(file := io.BytesIO()).dump(value)
    return file.getvalue()


def try_dumps(value: object) -> bytes | None:
    with suppress(Exception):  # an object's __reduce__ method can raise anything
        return dumps(value)
    return None


def is_a(value: object, types: type | tuple[type, ...]) -> bool:
    """Like `isinstance`, but without evaluating lazy proxies or being fooled by mocks."""
    return issubclass(type(value), types)


def origin_of(value: Any) -> str:
    """Identify a module, class or function by its definition, and any other value by its type."""
    if is_a(value, ModuleType):
        return f"module {attributes(value).get('__name__')}"
    if is_a(value, FunctionType):
        code = value.__code__
        # Two lambdas can share a line, so include their columns.
        columns = [*code.co_positions()] if code.co_name == "<lambda>" else ""
        return f"function {value.__module__}.{code.co_qualname}:{code.co_firstlineno}{columns}"
    if is_a(value, type):
        return f"class {value.__module__}.{value.__qualname__}"
    return f"{type(value).__module__}.{type(value).__qualname__}"


def attributes(value: object) -> Mapping[str, Any]:
    """Like `vars`, but return a copy, and do not evaluate lazy proxies."""
    with suppress(AttributeError, TypeError):
        return dict(object.__getattribute__(value, "__dict__"))
    return {}


def parts_of(value: Any) -> dict[Any, Any]:
    """Return a value's items or attributes. The variables in a closure are numbered."""
    if is_a(value, dict):
        return dict(value)
    if is_a(value, (list, tuple)):
        return dict(enumerate(value))
    parts: dict[Any, Any] = {
        name: part
        for name, part in attributes(value).items()
        if not str(name).startswith(("__", "@")) or is_a(part, FunctionType)  # pytest adds "@py_…"
    }
    parts |= {name: getattr(value, name) for name in HIDDEN.get(type(value), ())}
    for base in type(value).__mro__:
        for name, slot in vars(base).items() if "__slots__" in vars(base) else ():
            if is_a(slot, MemberDescriptorType):
                with suppress(AttributeError):  # the slot is empty
                    parts[name] = slot.__get__(value)
    if is_a(value, FunctionType):
        for number, cell in enumerate(value.__closure__ or ()):
            with suppress(ValueError):  # the variable is unassigned
                parts[number] = cell.cell_contents
    return parts


def settings_of(value: object, depth: int = 3) -> dict[str, Any]:
    """Find a connection's SETTINGS in its attributes, and return them by path."""
    found = {}
    for name, part in parts_of(value).items() if depth and not is_a(value, DEFINITIONS) else ():
        if name in SETTINGS and is_a(part, (str, int)):
            found[name] = part
        elif is_a(name, str):
            found |= {f"{name}.{path}": one for path, one in settings_of(part, depth - 1).items()}
    return found
