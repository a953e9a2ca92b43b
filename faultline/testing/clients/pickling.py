"""Pickle a test's values for its clients, and deal with the values that cannot be pickled."""

from __future__ import annotations

import io
import pickle
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any, NoReturn

import cloudpickle  # type: ignore[import-untyped]

from faultline.testing.clients.channel import FatalError
from faultline.testing.clients.introspection import definition_of, is_a, variables_of


class Unavailable:
    """Stands in for a value that could not be copied. The client fails if it uses the value."""

    def __init__(self, name: str) -> None:
        self._name = name

    def _fail(self, *_: object, **__: object) -> NoReturn:
        raise FatalError(
            f"The test's value of {self._name} cannot be pickled, so clients cannot use it."
            " Create connections and mocks inside the client function."
        )

    __getattr__ = __getitem__ = __setitem__ = __len__ = __call__ = _fail
    __enter__ = __exit__ = __aenter__ = __aexit__ = _fail
    __bool__ = __eq__ = __hash__ = __repr__ = _fail


def try_dumps(value: object) -> bytes | None:
    """Pickle a value, or return None if it cannot be pickled."""
    with suppress(Exception):  # an object's __reduce__ method can raise anything
        return bytes(cloudpickle.dumps(value))
    return None


def unpicklable_variables(function: object) -> list[str]:
    """Return the names of the variables that keep a function from being pickled."""
    if isinstance(function, partial):
        parts = [function.func, *function.args, *function.keywords.values()]
        return [name for part in parts for name in unpicklable_variables(part)]
    if try_dumps(function):
        return []
    if isinstance(function, MethodType):
        return ["self"]
    if not isinstance(function, FunctionType):
        return []

    used_globals = {name: function.__globals__.get(name) for name in _names_in(function.__code__)}
    variables = used_globals | variables_of(function)
    return [name for name, value in variables.items() if not try_dumps(value)]


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):  # a nested function
            yield from _names_in(constant)


def outline(value: object) -> bytes | None:
    """Describe all of an unpicklable value, except for what is inside its locks, sockets and so on.

    Outlines can be compared between processes, but not unpickled.
    """
    buffer = io.BytesIO()
    with suppress(Exception):
        _OutlinePickler(buffer).dump(value)
        return buffer.getvalue()
    return None


class _OutlinePickler(pickle.Pickler):
    def persistent_id(self, value: Any) -> object:
        """Leave out what varies between processes: shared strings, and the order of sets."""
        if is_a(value, type):
            return definition_of(value)
        if type(value) is str:
            return ascii(value).encode()
        if type(value) in (set, frozenset):
            return sorted(value, key=lambda item: outline(item) or b"")
        return None

    def reducer_override(self, value: object) -> Any:
        if is_a(value, FunctionType):
            return FunctionType, (definition_of(value),), variables_of(value)

        reduce = cloudpickle.Pickler.dispatch_table.get(type(value))
        try:
            return reduce(value) if reduce else value.__reduce_ex__(pickle.DEFAULT_PROTOCOL)
        except Exception:  # If an object cannot be pickled, only its type is compared.
            return type(value), ()
