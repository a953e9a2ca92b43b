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

import re
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from faultline_common.files.redaction import printable
from wc.errors import AppError
from wc.mapreduce.apps.reduce_values import REMEDY, Loops, Values
from wc.mapreduce.ordered_encoding import NotEncodable, encode_typed

Function = Callable[[Any, Any], Iterable[Any]]
#: Types that can always be encoded (apart from integers larger than 255 bytes).
PLAIN = frozenset((str, bytes, int, float))
#: The exceptions to catch from app code. SystemExit is included so that an app can't make us exit.
FAILURES = (Exception, SystemExit)
#: How Python's messages refer to the iterators that we pass to an app.
ITERATOR_TYPE = re.compile(r"""['"](Values|list_iterator|map)['"]""")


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
        frames = traceback.extract_tb(error.__traceback__)
        places = [(frame.filename, frame.lineno) for frame in frames]
        if isinstance(error, SyntaxError):
            places.append((error.filename or "", error.lineno))
        for file, line in reversed(places):
            if file == self.app or any(map(Path(file).is_relative_to, self.modules)):
                return self.format(file, line)
        return self.format(self.app, getattr(error, "lineno", None))

    def format(self, file: str, line: int | str | None) -> str:
        """Format a file and line number, naming the original file rather than its copy."""
        if Path(file).is_relative_to(copy := Path(self.file).parent):
            file = str(Path(self.app).parent / Path(file).relative_to(copy))
        return f"{printable(file)}, line {line}" if line else printable(file)


@dataclass(frozen=True)
class App:
    """A loaded app.

    - ``functions``: "map", "reduce" and optionally "combine".
    - ``reduce_uses_key``: False if reduce() never looks at its key.
    - ``loops``: the loops in its source, or None in a job that follows the rules before version 3.
    - ``rereads``: the functions that may make several passes, and so need a list or a Spool.
    - ``noticed``: the warnings about it so far.
    """

    locations: Locations
    reader: str
    functions: Mapping[str, Function]
    escapes: bool
    reduce_uses_key: bool
    loops: Loops | None
    rereads: frozenset[str]
    noticed: set[str]

    @property
    def warnings(self) -> set[str]:
        return self.noticed | {
            f"{self.locations.format(*loop)}: The app reads a key's values more than once, and it "
            "is unclear whether it means to start again or to continue, so the output may be "
            f"wrong. {REMEDY}"
            for loop in (self.loops.unclear if self.loops else ())
        }

    @property
    def combines(self) -> bool:
        return "combine" in self.functions

    @property
    def adds(self) -> bool:
        """Whether the app uses `combine = sum` to add up integer values."""
        return self.functions.get("combine") is sum

    def map(self, key: Any, value: str) -> Iterable[tuple[Any, Any]]:
        """Call the app's map function on a record and return the (key, value) pairs.

        Exceptions from the app propagate unchanged. Use ``failure`` to wrap them.
        """
        return self.functions["map"](key, value)

    def combine(self, key: Any, values: Iterable[Any]) -> Iterator[Any]:
        """Call the app's combine function for a key. Raises AppError if it fails."""
        return self._call("combine", key, values)

    def reduce(self, key: Any, values: Iterable[Any]) -> Iterator[Any]:
        """Call the app's reduce function for a key. Raises AppError if it fails."""
        return self._call("reduce", key, values)

    def _call(self, function: str, key: Any, items: Iterable[Any]) -> Iterator[Any]:
        values = (
            Values(items, self.loops) if self.loops and function in self.rereads else iter(items)
        )
        try:
            for value in self.functions[function](key, values):
                if type(value) not in PLAIN and not (
                    type(value) is tuple and PLAIN.issuperset(map(type, value))
                ):
                    encode_typed(value)  # raises NotEncodable
                yield value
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
    text = ": ".join(filter(None, (type(error).__name__, str(error))))
    if isinstance(error, SystemExit):
        return (
            f"{text.rstrip('.')}. An app must not exit. To skip a record, return from map(). To "
            "take options, define `arguments`."
        )
    if isinstance(error, TypeError) and ITERATOR_TYPE.search(text):
        return (
            f"{text}. reduce() and combine() take a key and an iterator over its values. Use "
            "`list(values)` if you need a list."
        )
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
