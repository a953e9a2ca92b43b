"""Take snapshots of the test's modules, and warn if the test later changes what clients copied.

This runs in the test's process. See globals_snapshot.py for an overview.
"""

from __future__ import annotations

import dis
import gc
import os
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import EnumType
from functools import cache
from inspect import signature
from types import BuiltinMethodType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from faultline.testing.clients.globals_snapshot import (
    DEFINITIONS,
    HIDDEN,
    Snapshot,
    attributes,
    is_a,
    origin_of,
    parts_of,
    settings_of,
    try_dumps,
)
from provision.build.cache import PACKAGES

#: The directories of the standard library and of faultline itself.
NOT_USER_CODE = (
    f"{os.path.dirname(os.__file__)}/",
    *(f"{PACKAGES}/{name}/" for name in ("faultline", "provision", "cgroups", "wc")),
)
CACHED_FUNCTION = type(cache(int))


class Modules:
    """The modules that the test has imported.

    ``files`` maps their names to their paths. ``copied`` lists those that clients need a snapshot
    of: the user's own modules, and any others that are patched.
    """

    def __init__(self, client: object) -> None:
        self._modules = {
            name: module
            for name, module in sys.modules.copy().items()
            if is_a(module, ModuleType) and attributes(module).get("__name__") == name
        }
        self.files = {name: attributes(one).get("__file__") for name, one in self._modules.items()}
        self._own = {name for name, file in self.files.items() if _is_own(file)}
        # The tests themselves may be part of an installed package.
        self._own.add(getattr(getattr(client, "func", client), "__module__", "__main__"))
        self._patched = _patched_keys()
        self.copied = {
            name
            for name, module in self._modules.items()
            if name != "__main__"  # a script's functions are pickled along with their globals
            and (name in self._own or id(module) in self._patched or self._patched_in(module))
        }
        self._lock = threading.Lock()
        self._taken: dict[str, Snapshot] = {}
        self._seen: dict[int, tuple[object, Snapshot]] = {}  # holds each value to reserve its id

    def snapshot(self, name: str) -> Snapshot:
        """Return a module's snapshot. It is taken once, so that all clients get the same values."""
        with self._lock:
            if name not in self._taken:
                module = self._modules[name]
                parts = self._patched_in(module)
                for key, part in parts_of(module).items() if name in self._own else ():
                    is_submodule = origin_of(part) == f"module {name}.{key}"
                    if not is_submodule and not _is_import(key, part):
                        parts[key] = part
                self._fill(taken := Snapshot(id(module), origin_of(module), None), module, parts)
                self._taken[name] = taken
            return self._taken[name]

    def _patched_in(self, module: ModuleType) -> dict[str, Any]:
        """Return the objects in a module that have a patched attribute or item."""
        return {
            name: value
            for name, value in attributes(module).items()
            if id(value) in self._patched and not is_a(value, ModuleType)
        }

    def _capture(self, value: object) -> Snapshot:
        if id(value) not in self._seen:
            taken = Snapshot(id(value), origin_of(value), self._pickled(value))
            self._seen[id(value)] = value, taken
            if taken.pickled is None:
                taken.settings = settings_of(value)
            if not is_a(value, (ModuleType, EnumType)):
                in_place = is_a(value, DEFINITIONS) or taken.pickled is None
                self._fill(taken, value, self._safe_parts(value) if in_place else {})
        return self._seen[id(value)][1]

    def _fill(self, taken: Snapshot, value: Any, parts: dict[Any, Any]) -> None:
        taken.parts = {key: self._capture(part) for key, part in parts.items()}
        taken.patched = frozenset(self._patched.get(id(value), ()))
        for key in taken.patched:
            current = {**attributes(value), **parts_of(value)}
            if key not in current and not is_a(value, (dict, type)) and hasattr(value, key):
                current[key] = getattr(value, key)  # a property, or an attribute of a proxy
            taken.parts[key] = self._capture(current[key]) if key in current else None

    def _safe_parts(self, value: Any) -> dict[Any, Any]:
        """Return the parts of a value that can be copied without corrupting a library's state."""
        parts = {key: part for key, part in parts_of(value).items() if try_dumps(key)}
        if is_a(value, (type, FunctionType)) and value.__module__ not in self._own:
            return {}
        if is_a(value, type):
            return {name: part for name, part in parts.items() if not self._is_metadata(name, part)}
        if type(value).__module__ in self._own or is_a(value, (*HIDDEN, dict, list, tuple)):
            return parts
        # For a library's object, such as a distributed lock, copy only names and addresses.
        return {
            name: part
            for name, part in parts.items()
            if is_a(part, (str, bytes)) and not name.startswith("_")
        }

    def _is_metadata(self, name: str, value: object) -> bool:
        """Return True if a class attribute belongs to a framework, such as an ORM's column."""
        module = type(value).__module__
        if module in self._own or module.partition(".")[0] in sys.stdlib_module_names:
            return False
        return name.startswith("_") or hasattr(type(value), "__get__")

    def _pickled(self, value: Any) -> bytes | None:
        """Pickle a value. For `@cache def settings()`, include the cached result."""
        is_cached = is_a(value, CACHED_FUNCTION) and value.__module__ in self._own
        if is_cached and value.cache_info().currsize and not signature(value).parameters:
            result = value()
            return try_dumps(lambda: result) or try_dumps(value)
        return try_dumps(value)


def _is_own(file: str | None) -> bool:
    """Return True if a file is the user's source code rather than part of an installed package."""
    if not file or not file.endswith(".py") or file.startswith(NOT_USER_CODE):
        return False
    return {"site-packages", "dist-packages"}.isdisjoint(file.split("/"))


def _is_import(name: str, value: Any) -> bool:
    """Return True if a global is an object that belongs to a library, such as `random.choice`."""
    owner = value.__self__ if is_a(value, (MethodType, BuiltinMethodType)) else value
    homes = map(attributes, (sys, sys.modules.get(type(owner).__module__)))
    return any(home.get(name, ...) is value and not _is_own(home.get("__file__")) for home in homes)


def _patched_keys() -> dict[int, set[Any]]:
    """Map the `id()` of each patched object to the attribute names or keys that are patched."""
    patched: dict[int, set[Any]] = {}
    for target, key in _patches():
        if not _is_process_state(target):
            patched.setdefault(id(target), set()).add(key)
    return patched


def _is_process_state(target: object) -> bool:
    """Return True if a patched object belongs to the interpreter or to pytest."""
    is_pytest = origin_of(target).split()[-1].startswith("_pytest")
    return is_pytest or any(target is one for one in (sys, sys.modules, os.environ))


def _patches() -> Iterator[tuple[object, Any]]:
    """Yield the target and key of each active patch made by `monkeypatch` or `mock.patch`."""
    pytest, mock = (attributes(sys.modules.get(name)) for name in ("pytest", "unittest.mock"))
    for one in gc.get_objects():  # neither library keeps a list of all active patches
        if type(one) is pytest.get("MonkeyPatch"):
            yield from (patch[:2] for patch in one._setattr + one._setitem)
        elif type(one) is mock.get("_patch") and hasattr(one, "target"):
            yield one.target, one.attribute
        elif type(one) is mock.get("_patch_dict") and one._original is not None:
            yield from ((one.in_dict, key) for key in one.values)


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
