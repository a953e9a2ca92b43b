"""An app: a Python file with the programmer's part of MapReduce (Dean and Ghemawat, 2004).

    def map(key, value):        # takes a record, yields pairs (key, value)
    def reduce(key, values):    # takes all values of a key, in order, yields values
    def combine(key, values):   # optional: reduces a part of the values, so that less is sorted;
                                # `combine = sum` adds up integers, and is fastest

Keys and values are str, bytes, int, float, and tuples of these. `reader` names the record type
(wc/mapreduce/readers.py); `arguments`, a dict with defaults, holds the arguments that the command
line may set. The functions must be deterministic: they run on any machine, and perhaps repeatedly.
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
#: Types whose values can all be encoded, except integers of more than 255 bytes.
PLAIN = frozenset((str, bytes, int, float))
FUNCTIONS = ("map", "reduce", "combine")
#: Exceptions of an app's own code. Python would take SystemExit for a wish of ours, and exit.
FAILURES = (Exception, SystemExit)


class AppError(Exception):
    """An app cannot be loaded, or failed; the message names its file, its line and the input."""


@dataclass(frozen=True)
class App:
    """A loaded app. ``functions`` by name: map, reduce, and combine if it has one."""

    path: str
    reader: str
    functions: Mapping[str, Callable[[Any, Any], Iterable[Any]]]

    @property
    def combines(self) -> bool:
        return "combine" in self.functions

    @property
    def adds(self) -> bool:
        """True if `combine = sum`: values are integers, to be added up."""
        return self.functions.get("combine") is sum

    def map(self, key: Any, value: str) -> Iterable[tuple[Any, Any]]:
        """Return a record's pairs. Raises what the app raises; ``map_failure`` describes it."""
        return self.functions["map"](key, value)

    def combine(self, key: Any, values: Iterator[Any]) -> Iterator[Any]:
        """Yield the combined values of a key. Raises AppError."""
        return self._call("combine", key, values)

    def reduce(self, key: Any, values: Iterator[Any]) -> Iterator[Any]:
        """Yield the reduced values of a key. Raises AppError."""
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
        """Return the AppError for an exception of ``map``; ``key`` is the record's."""
        return self.failure("map", error, f"the record at {place(key, self.reader)}")

    def failure(self, function: str, error: BaseException, argument: str) -> AppError:
        """Return the AppError for an exception of a function that was called with ``argument``."""
        text = str(error) if isinstance(error, NotEncodable) else _describe(error)
        where = printable(self.path)
        if line := _line(error, self.path):
            where += f", line {line}"
        return AppError(f"{where}: {function}() failed on {argument}. {text}")


def load(path: str, source: str, arguments: Mapping[str, str], reader: str = "") -> App:
    """Load an app by running its source. ``arguments`` override its defaults. Raises AppError."""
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
    defaults |= arguments  # in place: the app reads them there
    functions = {name: getattr(module, name, None) for name in FUNCTIONS}
    if missing := [name for name in FUNCTIONS[:2] if not callable(functions[name])]:
        raise AppError(f"{file} must define a {'() and a '.join(missing)}() function.")
    reader = reader or getattr(module, "reader", DEFAULT_READER)
    if reader not in READERS:
        raise AppError(f"{file}: The reader must be one of {', '.join(READERS)}, got {reader!r}.")
    return App(path, reader, {name: call for name, call in functions.items() if callable(call)})


def _run(path: str, source: str) -> ModuleType:
    """Return the module that the source makes. Raises ImportError also for a module that is missing
    only once map, combine or reduce run, and whatever the app raises."""
    # Dataclasses look for their module by its name, which must not hide an installed module's.
    module = ModuleType(f"app_{Path(path).stem}")
    module.__file__ = path
    sys.modules[module.__name__] = module
    tree = ast.parse(source, path)
    try:
        _execute(tree, path, module)
    except NameError:  # perhaps in an annotation, which need not be evaluated
        _execute(tree, path, module, __future__.annotations.compiler_flag)
    if error := imports.missing(tree, FUNCTIONS):
        raise error
    return module


def _execute(tree: ast.Module, path: str, module: ModuleType, flags: int = 0) -> None:
    code = compile(tree, path, "exec", flags, dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 - runs the code of the user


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
    """Return the line of the app at which it failed."""
    frames = traceback.extract_tb(error.__traceback__)
    return next((frame.lineno for frame in reversed(frames) if frame.filename == path), None)
