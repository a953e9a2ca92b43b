"""Catch mistakes in an app that would otherwise be noticed late, or not at all."""

from __future__ import annotations

import ast
import inspect
import linecache
import os
import re
import reprlib
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib.util import find_spec
from typing import Any

from wc.core.files.redaction import printable
from wc.jobs.workspace import Workspace
from wc.mapreduce.apps import neighbours
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import Function, Locations
from wc.mapreduce.job_errors import AppError

#: Expressions that are always fine to return.
SEQUENCES = (ast.List, ast.ListComp, ast.GeneratorExp)
#: Imports inside these constructs are ignored, because they may never run or may have a fallback.
CONDITIONAL = (ast.If, ast.IfExp, ast.Try, ast.While)


def must_yield(
    name: str, function: Callable[..., Any], source: str, locations: Locations
) -> Function:
    """Wrap the app function called ``name``, so that returning a single result raises AppError.

    A returned string, tuple or dict can be iterated over, so it would silently turn into one result
    per character or item. A value that a generator returns would be lost.
    """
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


def missing_import(tree: ast.Module, functions: Iterable[str]) -> ImportError | None:
    """Look for an import that would fail in ``functions`` or in any function they call.

    Returns an ImportError with ``lineno`` set to the line of the import, or None.
    """
    definitions: dict[str, list[ast.stmt]] = defaultdict(list)
    for statement in tree.body:
        for name in _defined(statement):
            definitions[name].append(statement)
    names = list(functions)
    while names:
        for statement in definitions.pop(names.pop(), ()):
            for node in _unconditional(statement):
                if isinstance(node, ast.Name):
                    names.append(node.id)
                for module in neighbours.imported(node):
                    if module not in sys.modules and not find_spec(module):
                        error = ModuleNotFoundError(f"No module named {module!r}", name=module)
                        error.lineno = node.lineno  # type: ignore[attr-defined]
                        return error
    return None


def _defined(statement: ast.stmt) -> list[str]:
    if isinstance(statement, ast.FunctionDef | ast.ClassDef):
        return [statement.name]
    nodes = ast.walk(statement)
    return [n.id for n in nodes if isinstance(n, ast.Name) and isinstance(n.ctx, ast.Store)]


def _unconditional(node: ast.AST) -> Iterator[ast.AST]:
    if not isinstance(node, CONDITIONAL):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _unconditional(child)


def shadowed(source: AppSource, workspace: Workspace, locations: Locations) -> Iterator[str]:
    """Describe the files and packages that a loaded app asks for, but does not get.

    A process can only have one module with a given name, and faultline may have imported it first.
    """
    app = printable(source.path)
    directories = [os.path.dirname(locations.file), *filter(None, [workspace.directory])]
    for name in sorted(neighbours.imported_by(ast.parse(source.text), locations.modules)):
        if name not in sys.modules and name not in sys.stdlib_module_names:
            continue
        own = [path for folder in directories if (path := neighbours.module_in(folder, name))]
        own = [path for path in own if os.path.realpath(path) != os.path.realpath(locations.file)]
        if name in sys.modules:
            used = os.path.realpath(getattr(sys.modules[name], "__file__", None) or "/")
            is_used = any(used.startswith(os.path.realpath(path)) for path in own)
        else:  # A function will import it later.
            is_used = any(path in locations.modules for path in own)
        if own and not is_used:
            yield (
                f"{app} imports {name}, but gets the installed module of that name instead of "
                f"{locations.format(str(own[0]), None)}. If it needs your module, rename it."
            )
    for requirement in source.pip if os.path.isdir(workspace.packages) else ():
        if match := re.fullmatch(r"([\w.-]+)(\[.*\])? *[=!~<>].*", requirement):
            yield from _other_version(app, match[1], workspace.packages)


def _other_version(app: str, package: str, directory: str) -> Iterator[str]:
    from importlib import metadata  # noqa: PLC0415 - slow to import

    file = getattr(sys.modules.get(package.lower().replace("-", "_")), "__file__", None)
    if not file or file.startswith(directory):
        return
    elsewhere = [entry for entry in sys.path if entry != directory]
    wanted, used = (
        next((found.version for found in metadata.distributions(name=package, path=path)), None)
        for path in ([directory], elsewhere)
    )
    if wanted and used and wanted != used:
        yield (
            f"{app} runs with {package} {used} instead of {wanted}, because faultline had already "
            "imported it. Check that the app works with this version."
        )
