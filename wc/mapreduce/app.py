"""Load and run MapReduce apps (Dean and Ghemawat, 2004).

An app is a Python file that defines these functions:

    def map(key, value):        # Takes a record and yields (key, value) pairs.
    def reduce(key, values):    # Takes all the values for a key, sorted, and yields results.
    def combine(key, values):   # Optional. Reduces some values early, leaving less to sort.
                                # `combine = sum` is the fastest way to add up integers.

Keys and values can be str, bytes, int, float, or tuples of these types. An app can also set
`reader` to choose the record type (see wc/mapreduce/readers.py), and `arguments` to a dict of
defaults that can be overridden on the command line. The functions must be deterministic, because
they can run on any machine and more than once.
"""

from __future__ import annotations
import __future__

import ast
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any

from wc.core.files.printable import printable
from wc.mapreduce import imports
from wc.mapreduce.encoding import NotEncodable, encode
from wc.mapreduce.readers import READERS, place

DEFAULT_READER = "lines"
#: Types that can always be encoded (apart from integers larger than 255 bytes).
PLAIN = frozenset((str, bytes, int, float))
FUNCTIONS = ("map", "reduce", "combine")
#: The exceptions to catch from app code. SystemExit is included so that an app can't make us exit.
FAILURES = (Exception, SystemExit)


class AppError(Exception):
    """An app failed to load or run. The message includes the file, line number and input."""


@dataclass(frozen=True)
class App:
    """A loaded app. ``functions`` contains "map", "reduce" and optionally "combine"."""

    path: str
    reader: str
    functions: Mapping[str, Callable[[Any, Any], Iterable[Any]]]

    @property
    def combines(self) -> bool:
        return "combine" in self.functions

    @property
    def adds(self) -> bool:
        """Whether the app uses `combine = sum` to add up integer values."""
        return self.functions.get("combine") is sum

    def map(self, key: Any, value: str) -> Iterable[tuple[Any, Any]]:
        """Call the app's map function on a record and return the (key, value) pairs.

        Exceptions from the app propagate unchanged. Use ``map_failure`` to wrap them.
        """
        return self.functions["map"](key, value)

    def combine(self, key: Any, values: Iterator[Any]) -> Iterator[Any]:
        """Call the app's combine function for a key. Raises AppError if it fails."""
        return self._call("combine", key, values)

    def reduce(self, key: Any, values: Iterator[Any]) -> Iterator[Any]:
        """Call the app's reduce function for a key. Raises AppError if it fails."""
        return self._call("reduce", key, values)

    def _call(self, function: str, key: Any, values: Iterator[Any]) -> Iterator[Any]:
        try:
            for value in self.functions[function](key, values):
                if type(value) not in PLAIN and not (
                    type(value) is tuple and PLAIN.issuperset(map(type, value))
                ):
                    encode(value)  # raises NotEncodable
                yield value
        except FAILURES as error:
            raise self.failure(function, error, f"key {key!r}") from error

    def map_failure(self, error: BaseException, key: Any) -> AppError:
        """Wrap an exception from ``map`` in an AppError that identifies the input record."""
        return self.failure("map", error, f"the record at {place(key, self.reader)}")

    def failure(self, function: str, error: BaseException, argument: str) -> AppError:
        """Wrap an exception from an app function in an AppError.

        ``argument`` describes the input that the function failed on.
        """
        text = str(error) if isinstance(error, NotEncodable) else _describe(error)
        where = printable(self.path)
        if line := _line(error, self.path):
            where += f", line {line}"
        return AppError(f"{where}: {function}() failed on {argument}. {text}")


def load(path: str, source: str, arguments: Mapping[str, str], reader: str = "") -> App:
    """Load an app by executing its source, with ``arguments`` overriding its defaults.

    Raises AppError if the app or its arguments are invalid.
    """
    file = printable(path)
    try:
        module = _run(path, source)
    except FAILURES as error:
        line = getattr(error, "lineno", None) or _line(error, path)
        raise AppError(f"{file}, line {line}: {_describe(error)}") from error
    defaults: dict[str, str] = getattr(module, "arguments", {})
    if unknown := sorted(arguments.keys() - defaults.keys()):
        hint = f"Valid arguments: {', '.join(sorted(defaults))}."
        if not defaults:
            hint = "The app takes no arguments."
        raise AppError(f"{file} has no argument named {' or '.join(unknown)}. {hint}")
    defaults |= arguments  # Update in place, because the app reads this dict.
    functions = {name: getattr(module, name, None) for name in FUNCTIONS}
    if missing := [name for name in FUNCTIONS[:2] if not callable(functions[name])]:
        raise AppError(f"{file} must define a {'() and a '.join(missing)}() function.")
    reader = reader or getattr(module, "reader", DEFAULT_READER)
    if reader not in READERS:
        raise AppError(f"{file}: The reader must be one of {', '.join(READERS)}, got {reader!r}.")
    return App(path, reader, {name: call for name, call in functions.items() if callable(call)})


def _run(path: str, source: str) -> ModuleType:
    """Execute an app's source and return it as a module.

    Exceptions from the app propagate. Raises ImportError if the app's `map`, `combine` or `reduce`
    function imports a missing module, so that the problem is reported before any task runs.
    """
    # Dataclasses look up their module in sys.modules. The prefix avoids shadowing a real module.
    module = ModuleType(f"app_{Path(path).stem}")
    module.__file__ = path
    sys.modules[module.__name__] = module
    tree = ast.parse(source, path)
    try:
        _execute(tree, path, module)
    except NameError:  # The name may be in an annotation, so retry without evaluating annotations.
        _execute(tree, path, module, __future__.annotations.compiler_flag)
    if error := imports.missing(tree, FUNCTIONS):
        raise error
    return module


def _execute(tree: ast.Module, path: str, module: ModuleType, flags: int = 0) -> None:
    code = compile(tree, path, "exec", flags, dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 - running the user's code is the point


def _describe(error: BaseException) -> str:
    text = ": ".join(filter(None, (type(error).__name__, str(error))))
    if isinstance(error, SystemExit):
        return f"{text.rstrip('.')}. An app must not exit. To skip a record, return from map()."
    if isinstance(error, ModuleNotFoundError):
        return (
            f"{text} in {sys.executable}. An app must be a single file, so if this is your own "
            "module, copy its code into the app."
        )
    return text


def _line(error: BaseException, path: str) -> int | None:
    """Return the line number in the app where the exception was raised, if known."""
    frames = traceback.extract_tb(error.__traceback__)
    return next((frame.lineno for frame in reversed(frames) if frame.filename == path), None)
