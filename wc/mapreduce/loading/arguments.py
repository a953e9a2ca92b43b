"""Apply --arg values as soon as an app defines its `arguments`, so that all its code sees them."""

from __future__ import annotations

import ast
from collections.abc import Mapping, MutableMapping
from typing import Any

NAME, HOOK = "arguments", "__apply_arguments__"


class Overrides:
    """Replaces the defaults in the `arguments` dict of the module whose globals are ``scope``."""

    def __init__(self, values: Mapping[str, str], scope: dict[str, Any]) -> None:
        self._values, self._scope = dict(values), scope
        self._applied: set[str] = set()
        scope[HOOK] = self.apply

    def apply(self, keep_changes: bool = False) -> None:
        """Override the defaults that exist so far.

        Set ``keep_changes`` after a statement such as `arguments["n"] = int(arguments["n"])`.
        """
        arguments = self._scope.get(NAME)
        if not isinstance(arguments, MutableMapping):
            return
        for name in self._values.keys() & arguments.keys():
            if keep_changes and name in self._applied:
                self._values[name] = arguments[name]
            arguments[name] = self._values[name]
            self._applied.add(name)


class InsertHooks(ast.NodeTransformer):
    """Inserts a call to ``Overrides.apply`` after module-level statements that use `arguments`."""

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr):
            return node
        self.generic_visit(node)
        if not isinstance(node, ast.stmt) or not _uses_arguments(node):
            return node
        keep_changes = isinstance(node, ast.Assign) and _uses_arguments(node.value)
        return [node, *ast.parse(f"{HOOK}({keep_changes})").body]


def _uses_arguments(tree: ast.AST) -> bool:
    for node in ast.walk(tree):
        match node:
            case ast.Name(name) | ast.alias(name, None) | ast.alias(_, name) if name in (NAME, "*"):
                return True
    return False
