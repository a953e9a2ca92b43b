"""Check the imports inside an app's functions, to detect missing modules before the job starts."""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from importlib.util import find_spec

#: Imports inside these constructs are ignored, because they may never run or may have a fallback.
CONDITIONAL = (ast.If, ast.IfExp, ast.Try, ast.While)


def missing(tree: ast.Module, functions: Iterable[str]) -> ImportError | None:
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
                for module in imported(node):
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


def imported(node: ast.AST) -> list[str]:
    """Return the top-level names of the modules that a node imports."""
    if isinstance(node, ast.Import):
        return [alias.name.partition(".")[0] for alias in node.names]
    if isinstance(node, ast.ImportFrom) and node.module and not node.level:
        return [node.module.partition(".")[0]]
    return []
