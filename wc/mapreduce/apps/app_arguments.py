"""Override the defaults in an app's `arguments` dict with the --arg values.

The values take effect in the statement that defines the dict, so all of the app's code sees them:

    arguments = {"times": 2}    # With `--arg times=3`, this is {"times": 3}.

The app must not replace them afterwards, because the user's value would be lost.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterable, Mapping, MutableMapping
from contextlib import suppress
from types import ModuleType
from typing import Any

from faultline_common.files.redaction import printable
from faultline_migrations.lenient_apps import WatchedArguments
from wc.errors import AppError, CannotRunJob

#: The name of the app's dict of defaults.
ARGUMENTS = "arguments"
#: The name under which the app's module finds `Overrides._apply`.
HOOK = "__override_arguments__"
TRUE_WORDS = ("true", "yes", "on", "1")
FALSE_WORDS = ("false", "no", "off", "0")
#: What --arg accepts for each type of default that it converts.
EXPECTED = {bool: "true or false", int: "an integer", float: "a number"}


class ArgumentError(AppError, CannotRunJob):
    """An app cannot use one of the --arg values, which counts as a usage error."""


def parse_arguments(pairs: Iterable[str]) -> dict[str, str]:
    """Convert the KEY=VALUE pairs of --arg to a dictionary. May raise ArgumentError."""
    arguments = {}
    for pair in pairs:
        name, equals_sign, text = pair.partition("=")
        if not equals_sign:
            raise ArgumentError(f"--arg must have the form KEY=VALUE, got {pair!r}.")
        arguments[name] = text
    return arguments


class Overrides:
    """The --arg ``texts`` for the app at ``path``, which is about to be executed in ``module``."""

    def __init__(
        self, texts: Mapping[str, str], path: str, module: ModuleType, *, lenient: bool = False
    ) -> None:
        self._texts = texts
        self._app = printable(path)
        self._variables = vars(module)
        self._lenient = lenient
        self._is_applied = False
        #: The converted values, which the app must keep.
        self._values: dict[str, object] = {}

    def insert_into(self, tree: ast.Module) -> None:
        """Make the app's first top-level assignment to `arguments` go through ``_apply``."""
        if not self._texts:
            return

        for statement in tree.body:
            match statement:
                case (
                    ast.Assign(targets=[ast.Name(name), *_], value=defaults)
                    | ast.AnnAssign(target=ast.Name(name), value=ast.expr() as defaults)
                ) if name == ARGUMENTS:
                    statement.value = ast.Call(ast.Name(HOOK, ast.Load()), [defaults], [])
                    ast.fix_missing_locations(statement)
                    self._variables[HOOK] = self._apply
                    return

    def _apply(self, defaults: object) -> object:
        """Put the values in ``defaults``, and return the result.

        Raises ArgumentError if other code may have read the defaults already, if a name is unknown,
        or if a value does not suit its default.
        """
        is_imported = any(
            getattr(module, "__dict__", {}).get(ARGUMENTS) is defaults
            for module in list(sys.modules.values())
        )
        if is_imported or ARGUMENTS in self._variables:
            raise self._not_defined_in_app()
        if not isinstance(defaults, Mapping):
            raise AppError(f"`arguments` must be a dict of defaults, got {defaults!r}.")
        self._require_declared(defaults)

        for name, text in self._texts.items():
            try:
                self._values[name] = text if self._lenient else _convert(text, defaults[name])
            except ValueError as error:
                raise ArgumentError(f"--arg {name} {error}") from None

        # Change the dict in place if possible, because the app may have other names for it.
        arguments = defaults if isinstance(defaults, MutableMapping) else dict(defaults)
        arguments.update(self._values)
        self._is_applied = True

        has_other_name = any(value is arguments for value in self._variables.values())
        if self._lenient and type(arguments) is dict and not has_other_name:
            return WatchedArguments(arguments, unread=self._values)
        return arguments

    def require_kept(self) -> None:
        """Raise ArgumentError unless the app's `arguments` has all of the values."""
        arguments = self._variables.get(ARGUMENTS)
        if self._texts and not self._is_applied:
            if arguments is None:
                self._require_declared({})
            raise self._not_defined_in_app()

        for name, value in list(self._values.items()):
            current = arguments.get(name) if isinstance(arguments, Mapping) else None
            if current is not value and not _means(self._texts[name], current):
                raise ArgumentError(
                    f"{self._app} changes or removes `arguments[{name!r}]`, which would discard "
                    f"--arg {name}. Set the default where `arguments` is defined, and keep any "
                    "value that you compute from it in another variable."
                )

    def _require_declared(self, defaults: Mapping[str, Any]) -> None:
        unknown = sorted(self._texts.keys() - defaults.keys())
        if not unknown:
            return

        if defaults:
            hint = f"Valid arguments: {', '.join(sorted(defaults))}."
        else:
            hint = "The app takes no arguments."
        raise ArgumentError(f"{self._app} has no argument named {' or '.join(unknown)}. {hint}")

    def _not_defined_in_app(self) -> ArgumentError:
        return ArgumentError(
            f"--arg cannot be applied before {self._app} uses its defaults. Define them with "
            "`arguments = {...}` at the top level of that file, not in a block or another module."
        )


def _convert(text: str, default: object) -> object:
    """Convert an argument to the type of its default. The ValueError says what is expected."""
    if default is None or isinstance(default, str):
        return text

    kind = type(default)
    if kind not in EXPECTED:
        raise ValueError(
            f"cannot override a default of type {kind.__name__}. Make the default a string, and "
            "convert it in the app."
        )

    if kind is not bool:
        with suppress(ValueError):
            return int(text) if kind is int else float(text)
    elif text.lower() in TRUE_WORDS + FALSE_WORDS:
        return text.lower() in TRUE_WORDS
    raise ValueError(f"must be {EXPECTED[kind]}, like its default ({default!r}), got {text!r}.")


def _means(text: str, value: object) -> bool:
    """Return True if ``value`` is what ``text`` stands for, as 7 is for "7"."""
    try:
        return _convert(text, value) == value
    except ValueError:
        return False
