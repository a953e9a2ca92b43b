"""Snapshots that give clients the same global values as the test.

A client imports modules from scratch, so it gets its own connections, locks and thread pools. But
it would also get its own `KEY = uuid4()`, and miss anything that the test changed after the import.
So whenever a client imports one of the user's modules, it asks the test for a snapshot of that
module (`ImportedModules`) and replaces any values that differ (restore_globals.py).

1. A value that can be pickled is copied.
2. A class, a function or an object that cannot be pickled comes from the client's own import, and
   these rules apply to its parts. If the test has put something different in its place, and that
   cannot be pickled, the client fails when it uses the value (`Unavailable`).
3. Installed packages keep process-specific state in their globals, so only the values that were
   changed with `monkeypatch` or `mock.patch` are copied.

cloudpickle is not enough by itself. It refuses a function that uses a global lock or connection,
and it silently misses patched packages and modules that are imported inside a function.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import EnumType
from functools import cache
from inspect import signature
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType, SimpleNamespace

from faultline.testing.clients.introspection import (
    DEFINITIONS,
    HIDDEN_ATTRIBUTES,
    MISSING,
    Key,
    attributes,
    connection_settings,
    is_a,
    origin_of,
    parts_of,
)
from faultline.testing.clients.pickling import try_dumps
from provision.software.cache import PACKAGE_NAMES, PACKAGES

#: Standard types that hold only what the user put in them.
CONTAINERS = (*HIDDEN_ATTRIBUTES, dict, list, tuple, SimpleNamespace)
#: The directories of the standard library and of faultline itself.
NOT_USER_CODE = (
    f"{os.path.dirname(os.__file__)}/",
    *(f"{PACKAGES}/{name}/" for name in PACKAGE_NAMES),
)
#: The type of a function that is decorated with `@cache` or `@lru_cache`.
CACHED_FUNCTION = type(cache(int))


@dataclass(eq=False)
class Snapshot:
    """A value as the test sees it.

    - ``identity``: its `id()` in the test's process.
    - ``origin``: the result of `origin_of`.
    - ``pickled``: the value, or None if it cannot be pickled.
    - ``parts``: snapshots of its attributes or items, if it has to be updated in place. None marks
      a part that the test has deleted.
    - ``patched``: the keys of the parts that the test has patched.
    - ``settings``: the result of `connection_settings`, if the value cannot be pickled.
    """

    identity: int
    origin: str
    pickled: bytes | None
    parts: dict[Key, Snapshot | None] = field(default_factory=dict)
    patched: frozenset[Key] = frozenset()
    settings: dict[str, object] = field(default_factory=dict)


class ImportedModules:
    """The modules that the test has imported, and their snapshots.

    ``files`` maps their names to their paths. ``copied`` lists those that clients need a snapshot
    of: the user's own modules, and any others that have ``patched_keys`` (active_patches.py).
    """

    def __init__(self, client_function: object, patched_keys: Mapping[int, set[Key]]) -> None:
        self._patched_keys = patched_keys
        self._modules = _loaded_modules()
        self.files: dict[str, str | None] = {
            name: attributes(module).get("__file__") for name, module in self._modules.items()
        }

        self._user_modules = {name for name, file in self.files.items() if is_user_code(file)}
        # The tests themselves may be part of an installed package.
        self._user_modules.add(_defining_module(client_function))
        self.copied = {name for name in self._modules if self._needs_snapshot(name)}

        self._lock = threading.Lock()
        self._module_snapshots: dict[str, Snapshot] = {}
        self._snapshots_by_id: dict[int, Snapshot] = {}
        self._captured_values: list[object] = []  # kept alive, so that their IDs are not reused

    def _needs_snapshot(self, name: str) -> bool:
        if name == "__main__":  # a script's functions are pickled along with their globals
            return False

        module = self._modules[name]
        if name in self._user_modules or id(module) in self._patched_keys:
            return True
        return bool(self._patched_globals(module))

    def snapshot(self, name: str) -> Snapshot:
        """Return a module's snapshot. It is taken once, so that all clients get the same values."""
        with self._lock:
            if name not in self._module_snapshots:
                self._module_snapshots[name] = self._capture_module(name)
            return self._module_snapshots[name]

    def _capture_module(self, name: str) -> Snapshot:
        """Take a snapshot of a module's patched globals or, if it is the user's, of all of them."""
        module = self._modules[name]
        copied_globals = self._patched_globals(module)
        if name in self._user_modules:
            for key, value in parts_of(module).items():
                is_submodule = origin_of(value) == f"module {name}.{key}"
                if not is_submodule and not _belongs_to_library(key, value):
                    copied_globals[key] = value

        snapshot = Snapshot(id(module), origin_of(module), pickled=None)
        self._capture_parts(snapshot, module, copied_globals)
        return snapshot

    def _patched_globals(self, module: ModuleType) -> dict[str, object]:
        """Return the objects in a module that have a patched attribute or item."""
        return {
            name: value
            for name, value in attributes(module).items()
            if id(value) in self._patched_keys and not is_a(value, ModuleType)
        }

    def _capture(self, value: object) -> Snapshot:
        """Return a value's snapshot, which is shared by all references to that value."""
        if id(value) in self._snapshots_by_id:
            return self._snapshots_by_id[id(value)]

        # Register the snapshot before capturing the parts, because they may refer back to it.
        snapshot = Snapshot(id(value), origin_of(value), self._pickle(value))
        self._snapshots_by_id[id(value)] = snapshot
        self._captured_values.append(value)

        if snapshot.pickled is None:
            snapshot.settings = connection_settings(value)
        if is_a(value, (ModuleType, EnumType)):
            return snapshot

        is_updated_in_place = is_a(value, DEFINITIONS) or snapshot.pickled is None
        parts = self._safe_parts(value) if is_updated_in_place else {}
        self._capture_parts(snapshot, value, parts)
        return snapshot

    def _capture_parts(self, snapshot: Snapshot, value: object, parts: dict[Key, object]) -> None:
        """Add ``parts`` to a value's snapshot, along with any parts that the test has patched."""
        snapshot.parts = {key: self._capture(part) for key, part in parts.items()}

        snapshot.patched = frozenset(self._patched_keys.get(id(value), ()))
        for key in snapshot.patched:
            part = _read_patched_part(value, key)
            snapshot.parts[key] = None if part is MISSING else self._capture(part)

    def _safe_parts(self, value: object) -> dict[Key, object]:
        """Return the parts of a value that can be copied without corrupting a library's state."""
        # A part can only be sent to a client if its key can be pickled.
        parts = {key: part for key, part in parts_of(value).items() if try_dumps(key)}

        is_class_or_function = is_a(value, (type, FunctionType))
        if is_class_or_function and value.__module__ not in self._user_modules:
            return {}  # it belongs to a library

        if is_a(value, type):  # one of the user's classes
            return {name: part for name, part in parts.items() if not self._is_metadata(name, part)}

        is_users_object = type(value).__module__ in self._user_modules
        if is_users_object or is_a(value, CONTAINERS):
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
        package = module.partition(".")[0]
        if module in self._user_modules or package in sys.stdlib_module_names:
            return False

        return name.startswith("_") or hasattr(type(value), "__get__")

    def _pickle(self, value: object) -> bytes | None:
        """Pickle a value. For `@cache def settings()`, include the cached result."""
        if is_a(value, CACHED_FUNCTION) and value.__module__ in self._user_modules:
            was_called = value.cache_info().currsize > 0
            if was_called and not signature(value).parameters:
                cached_result = value()
                return try_dumps(lambda: cached_result) or try_dumps(value)

        return try_dumps(value)


def _loaded_modules() -> dict[str, ModuleType]:
    """Return the entries of `sys.modules` that are real modules, leaving out aliases."""
    return {
        name: module
        for name, module in sys.modules.copy().items()
        if is_a(module, ModuleType) and attributes(module).get("__name__") == name
    }


def _defining_module(function: object) -> str:
    """Return the name of the module that defines a function, which may be wrapped in `partial`."""
    unwrapped = getattr(function, "func", function)
    return getattr(unwrapped, "__module__", "__main__")


def _read_patched_part(value: object, key: Key) -> object:
    """Return the current value of a patched attribute or item, or MISSING if it was deleted."""
    parts = {**attributes(value), **parts_of(value)}
    if key in parts:
        return parts[key]
    if is_a(value, (dict, type)):
        return MISSING
    return getattr(value, key, MISSING)  # a property, or an attribute of a proxy


def is_user_code(file: str | None) -> bool:
    """Return True if a file is the user's source code rather than part of an installed package."""
    if not file or not file.endswith(".py") or file.startswith(NOT_USER_CODE):
        return False

    directories = file.split("/")
    return "site-packages" not in directories and "dist-packages" not in directories


def _belongs_to_library(name: str, value: object) -> bool:
    """Return True if a global was imported from a library, as in `from random import choice`."""
    # A library may export an object's method, so look for the module that defines the object.
    owner = value
    if is_a(value, MethodType) or is_a(value, BuiltinMethodType):
        owner = value.__self__
    defining_module = sys.modules.get(type(owner).__module__)

    # The types of values such as `sys.argv` do not reveal that they come from `sys`.
    return _library_exports(sys, name, value) or _library_exports(defining_module, name, value)


def _library_exports(module: ModuleType | None, name: str, value: object) -> bool:
    """Return True if a module is not the user's, and has this very value under this name."""
    module_globals = attributes(module)
    has_same_global = name in module_globals and module_globals[name] is value
    return has_same_global and not is_user_code(module_globals.get("__file__"))
