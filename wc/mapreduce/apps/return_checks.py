"""Reject an app's function if it returns a single result instead of yielding it.

A returned string, tuple or dict can be iterated over, so it would silently turn into one result per
character or item. A value that a generator returns would be lost.
"""

from __future__ import annotations

import inspect
import linecache
import re
import reprlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import CodeType
from typing import Any

from wc.errors import AppError
from wc.mapreduce.apps.loaded_app import Function, Locations


def must_yield(name: str, function: Function, source: str, locations: Locations) -> Function:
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

    if not inspect.isgeneratorfunction(function):
        return checked_function

    generator_function: Callable[..., Any] = function
    if code and not _may_return_a_value(code, source, locations):
        return function  # The wrapper would slow down every result.
    return checked_generator


def _is_single_result(result: object) -> bool:
    if isinstance(result, tuple):
        return len(result) > 0
    return isinstance(result, str | bytes | bytearray | Mapping) or not isinstance(result, Iterable)


def _may_return_a_value(code: CodeType, source: str, locations: Locations) -> bool:
    if code.co_filename == locations.app:
        lines = [f"{line}\n" for line in source.split("\n")]
    else:
        lines = linecache.getlines(code.co_filename)
    definition = "".join(inspect.getblock(lines[code.co_firstlineno - 1 :]))
    return re.search(r"\breturn\b *[^ #\n]", definition) is not None
