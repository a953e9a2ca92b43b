"""Override the defaults in an app's `arguments` dict with the --arg values.

The values are applied as soon as the app defines the dict, so that all of its code sees them. To do
that, we insert a call to a hook after each module-level statement that mentions `arguments`.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Mapping, MutableMapping
from types import ModuleType

from faultline_common.files.redaction import printable
from wc.errors import AppError

#: The name of the app's dict of defaults.
ARGUMENTS = "arguments"
#: The name under which the app's module finds ``Overrides.apply``.
HOOK = "__apply_arguments__"
#: The values that a user may expect to count as false.
FALSE_WORDS = ("false", "no", "off", "0")


def require_declared(arguments: Mapping[str, str], module: ModuleType, path: str) -> None:
    """Raise AppError unless the app in ``module`` has a default for each of ``arguments``."""
    app = printable(path)
    defaults = getattr(module, ARGUMENTS, {})
    if not isinstance(defaults, Mapping):
        raise AppError(f"{app}: `arguments` must be a dict of defaults, got {defaults!r}.")

    unknown = sorted(arguments.keys() - defaults.keys())
    if not unknown:
        return

    if defaults:
        hint = f"Valid arguments: {', '.join(sorted(defaults))}."
    else:
        hint = "The app takes no arguments."
    raise AppError(f"{app} has no argument named {' or '.join(unknown)}. {hint}")


class Overrides:
    """Replaces the defaults in the `arguments` dict of ``module`` with ``values``.

    Whenever the app mistakes a value for a number or a bool, a warning is added to ``warnings``.
    """

    def __init__(self, values: Mapping[str, str], module: ModuleType, warnings: set[str]) -> None:
        self._overrides = dict(values)
        self._globals = vars(module)
        self._warnings = warnings
        self._applied: set[str] = set()
        self._globals[HOOK] = self.apply

    def apply(self, keep_changes: bool = False) -> None:
        """Put the --arg values in the app's `arguments` dict, for the names that it has so far.

        This is called repeatedly while the app loads. Set ``keep_changes`` if the app has just
        converted a value, as in `arguments["n"] = int(arguments["n"])`.
        """
        app_arguments = self._globals.get(ARGUMENTS)
        if not isinstance(app_arguments, MutableMapping):
            return

        for name in self._overrides.keys() & app_arguments.keys():
            is_still_default = name not in self._applied
            if is_still_default:
                self._overrides[name] = self._watched(name, default=app_arguments[name])
                self._applied.add(name)
            elif keep_changes:  # Later calls must not undo the app's conversion.
                self._overrides[name] = app_arguments[name]
            app_arguments[name] = self._overrides[name]

    def _watched(self, name: str, default: object) -> str:
        """Return an argument's value, which warns if the app uses it like a non-string default."""
        text = self._overrides[name]
        if not isinstance(default, int | float):  # This includes bools.
            return text

        def warn(mistake: str) -> None:
            self._warnings.add(f"--arg {name}={text} is a string, but the app {mistake}")

        return _watched_text(text, isinstance(default, bool), warn)


def _watched_text(text: str, is_bool: bool, warn: Callable[[str], None]) -> str:
    """Return ``text`` as a string that calls ``warn`` if it is mistaken for a bool or a number.

    These mistakes raise no exception: `bool("false")` is True, and `"3" == 3` is False. ``is_bool``
    says whether the argument's default is a bool rather than a number.
    """
    means_false = is_bool and text.lower() in FALSE_WORDS
    intended_number = None if is_bool else _as_number(text)

    class Text(str):
        __hash__ = str.__hash__  # Defining __eq__() would otherwise make it unhashable.

        def __bool__(self) -> bool:
            if means_false:
                warn("tests it as a bool, so it counts as true. Convert it in the app.")
            return bool(text)

        def __eq__(self, other: object) -> bool:
            if isinstance(other, int | float) and intended_number == other:
                warn("compares it with a number. Convert it with int() or float().")
            return text == other

        def __ne__(self, other: object) -> bool:
            return not self == other

        def __reduce__(self) -> tuple[type[str], tuple[str]]:
            return str, (text,)  # A local class cannot be pickled, so copies are plain strings.

    return Text(text)


def _as_number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None


def insert_hooks(tree: ast.Module) -> None:
    """Make an app call ``Overrides.apply`` after module-level statements that use `arguments`."""
    _HookInserter().visit(tree)


class _HookInserter(ast.NodeTransformer):
    def visit(self, node: ast.AST) -> ast.AST | list[ast.stmt]:
        """Insert a call to the hook after each module-level statement that mentions `arguments`."""
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr):
            return node  # These contain no module-level statements.

        self.generic_visit(node)
        if not isinstance(node, ast.stmt) or not _mentions_arguments(node):
            return node

        # In `arguments["n"] = int(arguments["n"])`, the app converts a value. The hook must keep
        # the result of such an assignment.
        keep_changes = isinstance(node, ast.Assign) and _mentions_arguments(node.value)
        hook_call = ast.parse(f"{HOOK}({keep_changes})")
        return [node, *hook_call.body]


def _mentions_arguments(tree: ast.AST) -> bool:
    """Return True if the code names `arguments`, or has an import that may define it."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Name) and node.id == ARGUMENTS:
            return True
        if isinstance(node, ast.alias):
            imported_as = node.asname or node.name
            if imported_as in (ARGUMENTS, "*"):
                return True
    return False
