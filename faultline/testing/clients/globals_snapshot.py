"""Snapshots that give clients the same variables as the test.

A client imports modules from scratch, so it would get its own `KEY = uuid4()`, and miss anything
that the test changed after the import. So whenever a client imports a module, it asks the test for
a snapshot of that module (`ImportedModules`) and applies it (restore_globals.py).

1. Each variable of the user's modules, classes and functions is copied with cloudpickle.
2. If a value cannot be pickled, the client keeps its own, provided that the two look the same.
   Otherwise, the client fails when it uses the value.
3. Installed packages keep process-specific state in their globals, so only the values that were
   changed with `monkeypatch` or `mock.patch` are copied.

`cloudpickle.register_pickle_by_value` is no substitute. It refuses a whole module because of one
global lock, and it silently misses modules that are imported inside a function.
"""

from __future__ import annotations

import os
import sys
import threading
from annotationlib import Format
from collections.abc import Mapping
from dataclasses import dataclass
from enum import EnumType
from functools import cache
from inspect import signature
from types import BuiltinMethodType, MethodType, ModuleType
from typing import Any, NamedTuple

from faultline.testing.clients.introspection import (
    MISSING,
    Item,
    attributes,
    definition_of,
    is_a,
    undecorated,
    variables_of,
)
from faultline.testing.clients.pickling import outline, try_dumps
from provision.software.cache import PACKAGE_NAMES, PACKAGES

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
    - ``pickled``: the value, or None if it cannot be pickled. It then has an ``outline``.
    - ``definition``: the result of `definition_of`.
    - ``variables``: its variables, if it is one of the user's modules, classes or functions. None
      marks a variable that clients must leave alone, because it belongs to a library.
    """

    identity: int
    pickled: bytes | None = None
    outline: bytes | None = None
    definition: str | None = None
    variables: dict[str, Snapshot | None] | None = None


class Patch(NamedTuple):
    """A patched attribute or item of a module's global ``owner``, or else of the module itself.

    ``value`` is None if the test has deleted it.
    """

    owner: str | None
    key: Any
    value: Snapshot | None


class ImportedModules:
    """The modules that the test has imported, and their snapshots.

    ``files`` maps their names to their paths. ``copied`` lists those that clients need a snapshot
    of: the user's own modules, and any others that have ``patched_keys`` (active_patches.py).
    """

    def __init__(self, client_function: object, patched_keys: Mapping[int, set[Any]]) -> None:
        self._patched_keys = patched_keys
        self._modules = {
            name: module
            for name, module in sys.modules.copy().items()
            if is_a(module, ModuleType) and attributes(module).get("__name__") == name  # no alias
        }
        self.files: dict[str, str | None] = {
            name: attributes(module).get("__file__") for name, module in self._modules.items()
        }

        self._user_modules = {name for name, file in self.files.items() if is_user_code(file)}
        # The tests themselves may be part of an installed package.
        function = getattr(client_function, "func", client_function)  # unwrap a `partial`
        self._user_modules.add(getattr(function, "__module__", "__main__"))

        self.copied = {
            name
            for name, module in self._modules.items()
            if name in self._user_modules or (patched_keys and self._patched_owners(module))
        }
        self.copied.discard("__main__")  # a script's functions are pickled along with their globals

        self._lock = threading.Lock()
        self._snapshots: dict[str, tuple[Snapshot, list[Patch]]] = {}
        # By ID. Each value is kept alive, so that its ID is not reused.
        self._captured: dict[int, tuple[object, Snapshot]] = {}

    def snapshot(self, name: str) -> tuple[Snapshot, list[Patch]]:
        """Return a module's snapshot and patches. All clients get the same ones."""
        with self._lock:
            if name not in self._snapshots:
                module = self._modules[name]
                variables = self._capture_variables(module) if name in self._user_modules else None
                snapshot = Snapshot(id(module), variables=variables)
                self._snapshots[name] = snapshot, self._capture_patches(module)
            return self._snapshots[name]

    def _patched_owners(self, module: ModuleType) -> dict[str | None, object]:
        """Return a module's globals that have a patched key, and under None the module itself."""
        owners: dict[str | None, object] = {
            name: value
            for name, value in attributes(module).items()
            if id(value) in self._patched_keys and not is_a(value, ModuleType)
        }
        if id(module) in self._patched_keys:
            owners[None] = module
        return owners

    def _capture_patches(self, module: ModuleType) -> list[Patch]:
        patches = []
        for name, owner in self._patched_owners(module).items():
            for key in self._patched_keys[id(owner)]:
                value = _patched_value(owner, key)
                patches.append(Patch(name, key, None if value is MISSING else self._capture(value)))
        return patches

    def _capture_variables(self, owner: object) -> dict[str, Snapshot | None]:
        variables: dict[str, Snapshot | None] = {}
        for name, value in variables_of(owner).items():
            is_metadata = is_a(owner, type) and self._is_metadata(name, value)
            is_left_alone = is_metadata or _belongs_to_library(name, value)
            variables[name] = None if is_left_alone else self._capture(value)
        return variables

    def _capture(self, value: object) -> Snapshot:
        """Return a value's snapshot, which is shared by all references to that value."""
        if id(value) in self._captured:
            return self._captured[id(value)][1]

        # Register the snapshot before capturing the variables, because they may refer back to it.
        snapshot = Snapshot(id(value), self._pickle(value), definition=definition_of(value))
        self._captured[id(value)] = value, snapshot

        if snapshot.definition:
            owner = undecorated(value)
            if owner.__module__ in self._user_modules and not is_a(owner, EnumType):
                snapshot.variables = self._capture_variables(owner)
        elif snapshot.pickled is None:
            snapshot.outline = outline(value)
        return snapshot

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
            if was_called and not signature(value, annotation_format=Format.STRING).parameters:
                cached_result = value()
                return try_dumps(lambda: cached_result) or try_dumps(value)

        return try_dumps(value)


def _patched_value(owner: Any, key: Any) -> object:
    """Return the current value of a patched attribute or item, or MISSING if it was deleted."""
    if isinstance(key, Item):
        return owner.get(key.key, MISSING)
    if is_a(owner, type):
        return attributes(owner).get(key, MISSING)  # `getattr` would unwrap a static method
    return getattr(owner, key, MISSING)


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
    module = type(owner).__module__

    # The types of values such as `sys.argv` do not reveal that they come from `sys`.
    for library in (module, module.partition(".")[0], "sys"):
        exports = getattr(sys.modules.get(library), "__dict__", {})
        if exports.get(name, MISSING) is value and not is_user_code(exports.get("__file__")):
            return True
    return False
