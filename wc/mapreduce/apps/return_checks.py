"""Reject an app's function if it returns a single result instead of yielding it.

A returned string, tuple or dict can be iterated over, so it would silently turn into one result per
character or item. A value that a generator returns would be lost.
"""

from __future__ import annotations

import ast
import inspect
import linecache
import reprlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from wc.errors import AppError
from wc.mapreduce.apps.loaded_app import Function, Locations

#: Expressions that are always fine to return.
SEQUENCES = (ast.List, ast.ListComp, ast.GeneratorExp)


@dataclass(frozen=True)
class _Definition:
    """Where one of an app's functions is defined, and the expressions that it returns."""

    name: str
    file: str
    first_line: int
    returned: list[ast.expr]
    locations: Locations

    @classmethod
    def of(cls, name: str, function: Function, source: str, locations: Locations) -> _Definition:
        """Find a function in the app's ``source``, or in the module that it was imported from."""
        code = getattr(inspect.unwrap(function), "__code__", None)
        if not code:  # It is a built-in function or a callable object.
            return cls(name, locations.app, 0, [], locations)

        if code.co_filename != locations.app:
            source = "".join(linecache.getlines(code.co_filename))
        returned = _returned_by(ast.parse(source), code.co_firstlineno)
        return cls(name, code.co_filename, code.co_firstlineno, returned, locations)

    @cached_property
    def always_calls_tuple(self) -> bool:
        """Whether every return statement has the form `return tuple(...)`."""
        if not self.returned:
            return False
        return all(ast.unparse(expression).startswith("tuple(") for expression in self.returned)

    def is_single_result(self, result: object) -> bool:
        """Return True if a return value looks like one result rather than a collection of them."""
        if isinstance(result, tuple):
            if self.name == "map":
                return self._is_single_pair(result)
            return len(result) > 1  # For example, `return total, count`.

        is_text_or_dict = isinstance(result, str | bytes | bytearray | Mapping)
        return is_text_or_dict or not isinstance(result, Iterable)

    def _is_single_pair(self, result: tuple[Any, ...]) -> bool:
        """Return True if a tuple from map() looks like one pair rather than a tuple of pairs."""
        could_hold_pairs = all(isinstance(element, tuple | list) for element in result)
        if not could_hold_pairs:
            return True
        # Two pairs look the same as a key and a value that are both tuples, so go by the source.
        return len(result) == 2 and not self.always_calls_tuple

    def refusal(self, result: object) -> AppError:
        """Build the error for a function that has returned ``result`` instead of yielding it."""
        # Point to the `return` statements that may be at fault. Returning a list is always fine.
        suspects = [node for node in self.returned if not isinstance(node, SEQUENCES)]
        if suspects:
            lines = " or ".join(str(node.lineno) for node in suspects)
            where = self.locations.format(self.file, lines)
        else:
            where = self.locations.format(self.file, self.first_line)

        example = "yield key, value" if self.name == "map" else "yield value"
        return AppError(
            f"{where}: {self.name}() returned {reprlib.repr(result)}, but it must yield its "
            f"results. Use `{example}` instead of `return`."
        )


def must_yield(name: str, function: Function, source: str, locations: Locations) -> Function:
    """Wrap the app function called ``name``, so that returning a single result raises AppError."""
    definition = _Definition.of(name, function, source, locations)
    if not inspect.isgeneratorfunction(function):
        return _checked_function(function, definition)
    if definition.returned:
        return _checked_generator(function, definition)
    return function


def _checked_function(function: Function, definition: _Definition) -> Function:
    """Wrap an ordinary function, so that returning a single result raises AppError."""

    def checked(key: Any, value: Any) -> Iterable[Any]:
        result = function(key, value)
        if type(result) is not list and definition.is_single_result(result):
            raise definition.refusal(result)
        return result

    return checked


def _checked_generator(function: Callable[..., Any], definition: _Definition) -> Function:
    """Wrap a generator function, so that returning a result raises AppError."""

    def checked(key: Any, value: Any) -> Iterator[Any]:
        result = yield from function(key, value)

        # A generator may use `return`, `return False` or `return []` just to stop early.
        if result is None or isinstance(result, bool):
            return
        if isinstance(result, list | tuple) and not result:
            return
        raise definition.refusal(result)

    return checked


def _returned_by(tree: ast.Module, first_line: int) -> list[ast.expr]:
    """Return the expressions that the function starting at ``first_line`` returns."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef):
            start = node.decorator_list[0] if node.decorator_list else node
            if start.lineno == first_line:
                return list(_returned_in(node))
    return []


def _returned_in(node: ast.AST) -> Iterator[ast.expr]:
    """Yield the expressions of the return statements in a node, except in nested functions."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Return) and child.value:
            yield child.value
        elif not isinstance(child, ast.FunctionDef):
            yield from _returned_in(child)
