"""Snapshots that give clients the same global values as the test.

A client imports modules from scratch, so it gets its own connections, locks and thread pools. But
it would also get its own `KEY = uuid4()`, and miss anything that the test changed after the import.
So whenever a client imports one of the user's modules, it asks the test for a snapshot of that
module (`Modules`) and replaces any values that differ (`install_import_hook`).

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

import io
import marshal
import os
import pickle
import sys
import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import EnumType
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from inspect import signature
from types import (
    BuiltinMethodType,
    CodeType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, NoReturn

import cloudpickle  # type: ignore[import-untyped]

from faultline.testing.clients.channel import FatalError
from provision.software.cache import PACKAGE_NAMES, PACKAGES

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
#: Standard types that hold only what the user put in them.
CONTAINERS = (*HIDDEN, dict, list, tuple, SimpleNamespace)
#: The names under which libraries keep the server that a connection leads to.
SETTINGS = ("host", "port", "db", "database", "url", "base_url", "dsn")
#: The directories of the standard library and of faultline itself.
NOT_USER_CODE = (
    f"{os.path.dirname(os.__file__)}/",
    *(f"{PACKAGES}/{name}/" for name in PACKAGE_NAMES),
)
CACHED_FUNCTION = type(cache(int))
MISSING: Any = object()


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


# In the test's process: take snapshots.


class Modules:
    """The modules that the test has imported.

    ``files`` maps their names to their paths. ``copied`` lists those that clients need a snapshot
    of: the user's own modules, and any others that are ``patched`` (active_patches.py).
    """

    def __init__(self, client: object, patched: Mapping[int, set[Any]]) -> None:
        self._modules = {
            name: module
            for name, module in sys.modules.copy().items()
            if is_a(module, ModuleType) and attributes(module).get("__name__") == name
        }
        self.files = {name: attributes(one).get("__file__") for name, one in self._modules.items()}
        self._own = {name for name, file in self.files.items() if _is_own(file)}
        # The tests themselves may be part of an installed package.
        self._own.add(getattr(getattr(client, "func", client), "__module__", "__main__"))
        self._patched = patched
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
        if type(value).__module__ in self._own or is_a(value, CONTAINERS):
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


# In a client's process: update its modules to match the snapshots.


def install_import_hook(
    files: Mapping[str, str | None], copied: Collection[str], fetch: Callable[[str], Snapshot]
) -> None:
    """Give the client's modules the test's values as soon as they are loaded.

    The arguments correspond to the members of `Modules`.
    """
    restorer, pending, loaded = _Restorer(), _Pending(), set(sys.modules)
    sources = {name: file for name in copied if (file := files[name]) and file.endswith(".py")}

    def restore_pending() -> None:
        pending.depth += 1  # unpickling may import more modules
        try:
            while pending.names:
                name = pending.names.pop(0)
                if name in sys.modules:  # its import may have failed
                    restorer.update(sys.modules[name], fetch(name), name)
        finally:
            pending.depth -= 1

    class Loader(SourceFileLoader):
        def exec_module(self, module: ModuleType) -> None:
            pending.depth += 1
            try:
                super().exec_module(module)
            finally:
                pending.depth -= 1
            pending.names.append(self.name)
            if not pending.depth:  # a snapshot may refer to a module that is still being imported
                restore_pending()

    sys.meta_path.insert(0, _Finder(sources, Loader))
    # Some modules are outside `sys.path`, such as tests loaded with `--import-mode=importlib`.
    sys.meta_path.append(_Finder(files))
    for name in copied:
        if name in loaded or name not in sources:  # these modules never reach the loader
            import_module(name)
            pending.names.append(name)
    restore_pending()


class _Pending(threading.local):
    """The modules that a thread has yet to restore, and how many imports it has in progress."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.depth = 0


class _Finder:
    """Finds modules in the files that the test imported them from."""

    def __init__(
        self, files: Mapping[str, str | None], loader: type[SourceFileLoader] | None = None
    ) -> None:
        self._files, self._loader = files, loader

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self._files:
            return None
        if file := self._files[name]:
            loader = self._loader(name, file) if self._loader else None
            return spec_from_file_location(name, file, loader=loader)
        return ModuleSpec(name, None, is_package=True)


class Unavailable:
    """Stands in for a value that could not be copied. The client fails if it uses the value."""

    def __init__(self, name: str) -> None:
        self._name = name

    def _fail(self, *_: object, **__: object) -> NoReturn:
        raise FatalError(
            f"The test's value of {self._name} cannot be pickled, so clients cannot use it."
            " Create connections and mocks inside the client function."
        )

    __getattr__ = __getitem__ = __call__ = __enter__ = __exit__ = _fail
    __bool__ = __eq__ = __hash__ = __repr__ = _fail


class _Restorer:
    """Applies snapshots, keeping the client's own objects wherever they already match."""

    def __init__(self) -> None:
        self._values: dict[int, Any] = {}  # by their id in the test, so that aliases stay aliases
        self._updated: dict[int, object] = {}  # by their id in this process

    def update(self, own: Any, snapshot: Snapshot, name: str) -> None:
        """Update an object in place. Raises AttributeError or TypeError if it is immutable."""
        parts = parts_of(own)
        for key, part in snapshot.parts.items():
            old, new = parts.get(key, MISSING), MISSING
            if part:
                new = self._value(old, part, f"{name}.{key}", is_patched=key in snapshot.patched)
            if new is not old:
                _assign(own, key, new)

    def _value(self, own: Any, snapshot: Snapshot, name: str, *, is_patched: bool) -> Any:
        """Return the test's value, given the value that the client got by importing the module."""
        if snapshot.identity in self._values:
            return self._values[snapshot.identity]
        if own is not MISSING and not is_patched and self._reuse(own, snapshot, name):
            return own
        if snapshot.pickled is not None:
            with suppress(Exception):  # unpickling can raise anything
                value = pickle.loads(snapshot.pickled)  # noqa: S301 - trusted input
                if not is_a(value, DEFINITIONS):  # which may still need to be updated in place
                    self._values[snapshot.identity] = value
                return value
        if (own is MISSING or own is None) and not is_patched:
            return own  # typically a connection that is opened on first use
        return Unavailable(name)

    def _reuse(self, own: Any, snapshot: Snapshot, name: str) -> bool:
        """Try to make the client's own object match a snapshot, and return True on success."""
        if origin_of(own) != snapshot.origin or id(own) in self._updated:
            return False
        self._values[snapshot.identity] = self._updated[id(own)] = own
        with suppress(AttributeError, TypeError, IndexError):
            self.update(own, snapshot, name)
            if is_a(own, DEFINITIONS) or _matches(own, snapshot):
                return True
        del self._values[snapshot.identity], self._updated[id(own)]
        return False


def _matches(own: Any, snapshot: Snapshot) -> bool:
    """Return True if a value equals the test's or, if it is unpicklable, has the same settings."""
    if snapshot.pickled is not None:
        return snapshot.pickled == try_dumps(own)
    return all(snapshot.settings.get(path, one) == one for path, one in settings_of(own).items())


def _assign(target: Any, key: Any, value: Any) -> None:
    """Set a part that was returned by `parts_of`, or delete it if the value is MISSING."""
    if is_a(target, (dict, list, tuple)):
        if value is MISSING:
            del target[key]
        else:
            target[key] = value
    elif is_a(target, FunctionType) and isinstance(key, int):
        target.__closure__[key].cell_contents = value
    elif value is MISSING:
        delattr(target, key)
    else:
        try:
            setattr(target, key, value)
        except AttributeError:  # such as a frozen dataclass
            object.__setattr__(target, key, value)
