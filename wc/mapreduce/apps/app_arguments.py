"""Apply --arg values as soon as an app defines its `arguments`, so that all its code sees them."""

from __future__ import annotations

import ast
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from typing import Any

NAME, HOOK = "arguments", "__apply_arguments__"


class Overrides:
    """Replaces the defaults in the `arguments` dict of the module whose globals are ``scope``.

    Whenever the app mistakes a value for a number or a bool, a warning is added to ``warnings``.
    """

    def __init__(
        self, values: Mapping[str, str], scope: dict[str, Any], warnings: set[str]
    ) -> None:
        self._values, self._scope, self._warnings = dict(values), scope, warnings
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
            elif name not in self._applied and isinstance(arguments[name], int | float):
                self._values[name] = self._watched(name, isinstance(arguments[name], bool))
            arguments[name] = self._values[name]
            self._applied.add(name)

    def _watched(self, name: str, is_bool: bool) -> str:
        """Return a value as a string that notices the mistakes which raise no exception."""
        text, warn = self._values[name], self._warnings.add
        start = f"--arg {name}={text} is a string, but the app"

        number = None
        with suppress(ValueError):
            number = float(text)

        class Text(str):
            __hash__ = str.__hash__

            def __bool__(self) -> bool:
                if is_bool and text.lower() in ("false", "no", "off", "0"):
                    warn(
                        f"{start} tests it as a bool, so it counts as true. Convert it in the app."
                    )
                return bool(text)

            def __eq__(self, other: object) -> bool:
                if not is_bool and isinstance(other, int | float) and number == other:
                    warn(f"{start} compares it with a number. Convert it with int() or float().")
                return text == other

            def __ne__(self, other: object) -> bool:
                return not self == other

            def __reduce__(self) -> tuple[Any, ...]:
                return str, (text,)

        return Text(text)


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
