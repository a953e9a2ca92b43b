"""Update a client's modules to match the test's snapshots. This runs in the client's process."""

from __future__ import annotations

import pickle
import sys
import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import FunctionType, ModuleType
from typing import Any, NoReturn

from faultline.testing.clients.channel import FatalError
from faultline.testing.clients.globals_snapshot import (
    DEFINITIONS,
    Snapshot,
    is_a,
    origin_of,
    parts_of,
    settings_of,
    try_dumps,
)

MISSING: Any = object()


def install_import_hook(
    files: Mapping[str, str | None], copied: Collection[str], fetch: Callable[[str], Snapshot]
) -> None:
    """Give the client's modules the test's values as soon as they are loaded.

    The arguments correspond to the members of `capture_globals.Modules`.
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
