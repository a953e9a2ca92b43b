"""Reject an app's function if it returns a single result instead of yielding it.

A returned string, tuple or dict can be iterated over, so it would silently turn into one result per
character or item. A value that a generator returns would be lost.
"""

from __future__ import annotations

import inspect
import reprlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from wc.errors import AppError
from wc.mapreduce.apps.loaded_app import Function, Locations


def must_yield(name: str, function: Function, locations: Locations) -> Function:
    """Wrap the app function called ``name``, so that returning a single result raises AppError."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    where = locations.format(locations.app, None)
    if code:
        where = locations.format(code.co_filename, code.co_firstlineno)

    def refusal(result: object) -> AppError:
        example = "yield key, value" if name == "map" else "yield value"
        return AppError(
            f"{where}: {name}() returned {reprlib.repr(result)}, but it must yield its results. "
            f"Use `{example}` instead of `return`."
        )

    def checked_function(key: Any, value: Any) -> Iterable[Any]:
        result = function(key, value)
        if type(result) is not list and _is_single_result(result):
            raise refusal(result)
        return result

    def checked_generator(key: Any, value: Any) -> Iterator[Any]:
        result = yield from generator_function(key, value)
        # A generator may use `return`, `return False` or `return []` just to stop early.
        if result is None or isinstance(result, bool):
            return
        if not isinstance(result, list | tuple) or result:
            raise refusal(result)

    generator_function: Callable[..., Any] = function
    return checked_generator if inspect.isgeneratorfunction(function) else checked_function


def _is_single_result(result: object) -> bool:
    if isinstance(result, tuple):
        return len(result) > 0
    return isinstance(result, str | bytes | bytearray | Mapping) or not isinstance(result, Iterable)
