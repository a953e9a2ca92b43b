"""Catch app functions that return a result where they should yield it.

A returned string, tuple or dict can be iterated over, so it would silently turn into one result per
character or item. A value that a generator returns would be lost.
"""

from __future__ import annotations

import ast
import inspect
import linecache
import reprlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from wc.mapreduce.app import Function, Locations
from wc.mapreduce.errors import AppError

#: Expressions that are always fine to return.
SEQUENCES = (ast.List, ast.ListComp, ast.GeneratorExp)


def checked(name: str, function: Callable[..., Any], source: str, locations: Locations) -> Function:
    """Wrap the app function called ``name``, so that returning a single result raises AppError."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    file, first_line = (code.co_filename, code.co_firstlineno) if code else (locations.app, 0)
    if file != locations.app:
        source = "".join(linecache.getlines(file))
    returned = _returned_by(ast.parse(source), first_line)
    builds_tuple = bool(returned) and all(ast.unparse(one).startswith("tuple(") for one in returned)

    def refusal(result: object) -> AppError:
        lines = [node.lineno for node in returned if not isinstance(node, SEQUENCES)]
        where = locations.format(file, " or ".join(map(str, lines)) or first_line)
        example = "yield key, value" if name == "map" else "yield value"
        return AppError(
            f"{where}: {name}() returned {reprlib.repr(result)}, but it must yield its results. "
            f"Use `{example}` instead of `return`."
        )

    def generator(key: Any, value: Any) -> Iterator[Any]:
        result = yield from function(key, value)
        is_empty = isinstance(result, list | tuple) and not result
        if not (result is None or isinstance(result, bool) or is_empty):
            raise refusal(result)

    def ordinary(key: Any, value: Any) -> Any:
        result = function(key, value)
        if type(result) is not list and _is_single(result, name, builds_tuple):
            raise refusal(result)
        return result

    if inspect.isgeneratorfunction(function):
        return generator if returned else function
    return ordinary


def _is_single(result: object, name: str, builds_tuple: bool) -> bool:
    """Return True if a return value looks like one result rather than a collection of results."""
    if isinstance(result, tuple):
        if name != "map":
            return len(result) > 1
        has_pairs = all(isinstance(item, tuple | list) for item in result)
        # Two pairs look the same as a key and a value that are both tuples.
        return not has_pairs or (len(result) == 2 and not builds_tuple)
    return isinstance(result, str | bytes | bytearray | Mapping) or not isinstance(result, Iterable)


def _returned_by(tree: ast.Module, first_line: int) -> list[ast.expr]:
    """Return the expressions that the function starting at ``first_line`` returns."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef):
            start = node.decorator_list[0] if node.decorator_list else node
            if start.lineno == first_line:
                return list(_returned(node))
    return []


def _returned(node: ast.AST) -> Iterator[ast.expr]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Return) and child.value:
            yield child.value
        elif not isinstance(child, ast.FunctionDef):
            yield from _returned(child)
