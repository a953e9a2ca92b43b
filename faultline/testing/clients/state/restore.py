"""Update a client's modules to match the test's snapshots. This runs in the client's process."""

from __future__ import annotations

import pickle
from contextlib import suppress
from types import FunctionType
from typing import Any, NoReturn

from faultline.testing.clients.channel import FatalError
from faultline.testing.clients.state.snapshot import (
    DEFINITIONS,
    Snapshot,
    is_a,
    origin_of,
    parts_of,
    settings_of,
    try_dumps,
)

MISSING: Any = object()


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


class Restorer:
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
