"""Call the functions of a MapReduce app (Dean and Ghemawat, 2004).

An app is a Python file that defines these functions:

    def map(key, value):        # Takes a record and yields (key, value) pairs.
    def reduce(key, values):    # Takes all the values for a key, sorted, and yields results.
    def combine(key, values):   # Optional. Reduces some values early, leaving less to sort.
                                # `combine = sum` is the fastest way to add up integers.

Keys and values can be str, bytes, int, float, or tuples of these types. An app can also set
`reader` to choose the record type (see wc/mapreduce/formats/readers.py), and `arguments` to a dict
of defaults that can be overridden on the command line. The functions must be deterministic, because
they can run on any machine and more than once.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from faultline_common.files.redaction import printable
from wc.errors import AppError
from wc.mapreduce.apps.app_arguments import Overrides
from wc.mapreduce.apps.reduce_values import USE_ITER, USE_LIST, Values
from wc.mapreduce.ordered_encoding import KeyValue, NotEncodable, Value, encode_typed

#: One of an app's functions. What it takes and yields is up to the app.
Function = Callable[[Any, Any], Iterable[Any]]
#: The names of the functions that an app can define.
FUNCTIONS = ("map", "reduce", "combine")
#: Types that can always be encoded (apart from integers larger than 255 bytes).
PLAIN = frozenset((str, bytes, int, float))
#: The exceptions to catch from app code. SystemExit is included so that an app can't make us exit.
FAILURES = (Exception, SystemExit)


@dataclass(frozen=True)
class Locations:
    """Describes places in an app's code for error messages.

    ``app`` is the path of the user's file. ``file`` and ``modules`` are the paths of the app and
    its modules on this machine, which may be copies.
    """

    app: str
    file: str
    modules: Sequence[Path]

    def of(self, error: BaseException) -> str:
        """Return the last line of the user's code that an exception passed through."""
        places: list[tuple[str, int | None]] = [
            (frame.f_code.co_filename, line)
            for frame, line in traceback.walk_tb(error.__traceback__)
        ]
        if isinstance(error, SyntaxError):
            places.append((error.filename or "", error.lineno))

        for file, line in reversed(places):
            if self._is_user_code(file):
                return self.format(file, line)
        return self.format(self.app, None)

    def _is_user_code(self, file: str) -> bool:
        return file == self.app or any(Path(file).is_relative_to(path) for path in self.modules)

    def format(self, file: str, line: int | None) -> str:
        """Format a file and line number, naming the original file rather than its copy."""
        copy_directory = Path(self.file).parent
        if Path(file).is_relative_to(copy_directory):
            original_directory = Path(self.app).parent
            file = str(original_directory / Path(file).relative_to(copy_directory))
        return f"{printable(file)}, line {line}" if line else printable(file)


@dataclass(frozen=True)
class App:
    """A loaded app.

    - ``functions``: "map", "reduce" and optionally "combine".
    - ``overrides``: the --arg values.
    """

    locations: Locations
    reader: str
    functions: Mapping[str, Function]
    escapes: bool
    overrides: Overrides

    @property
    def combines(self) -> bool:
        return "combine" in self.functions

    @property
    def adds(self) -> bool:
        """Whether the app uses `combine = sum` to add up integer values."""
        return self.functions.get("combine") is sum

    def map(self, key: Value, value: Value) -> Iterable[KeyValue]:
        """Call the app's map function on a record and return the (key, value) pairs.

        Exceptions from the app propagate unchanged. Use ``failure`` to wrap them.
        """
        return self.functions["map"](key, value)

    def call(self, function: str, key: Value, values: Values) -> Iterator[Value]:
        """Yield the results of the app's "combine" or "reduce" function for a key.

        Raises AppError if the function fails, or if a result cannot be encoded.
        """
        try:
            for result in self.functions[function](key, values):
                # Check that the result can be encoded. For speed, skip the types that always can.
                if type(result) not in PLAIN:
                    is_plain_tuple = type(result) is tuple and PLAIN.issuperset(map(type, result))
                    if not is_plain_tuple:
                        encode_typed(result)  # This may raise NotEncodable.
                yield result
        except AppError:
            raise
        except FAILURES as error:
            raise self.failure(function, error, f"key {key!r}") from error

    def failure(self, function: str, error: BaseException, argument: str) -> AppError:
        """Wrap an exception from an app function in an AppError.

        ``argument`` describes the input that the function failed on.
        """
        text = str(error) if isinstance(error, NotEncodable) else describe(error)
        return AppError(f"{self.locations.of(error)}: {function}() failed on {argument}. {text}")


def describe(error: BaseException) -> str:
    """Format an app's exception, adding a remedy for the common mistakes."""
    text = type(error).__name__
    if message := str(error):
        text = f"{text}: {message}"

    if isinstance(error, SystemExit):
        return (
            f"{text.rstrip('.')}. An app must not exit. To skip a record, return from map(). To "
            "take options, define `arguments`."
        )
    if isinstance(error, TypeError | AttributeError) and "'Values'" in message:
        needs_iterator = "not an iterator" in message or "__next__" in message
        return f"{text}. {USE_ITER if needs_iterator else USE_LIST}"
    if isinstance(error, AttributeError) and type(error.obj) is tuple:
        return f"{text}. Subclasses of tuple arrive as plain tuples, unless they are named tuples."
    if isinstance(error, ModuleNotFoundError):
        return (
            f"{text} in {sys.executable}. Declare your own modules in the app with "
            "`files = [...]`, and packages with `pip = [...]`."
        )
    if isinstance(error, FileNotFoundError | PermissionError):
        return (
            f"{text}. If the file belongs to the app, declare it with `files = [...]`. Otherwise, "
            "use an absolute path that every worker can read."
        )
    return text
