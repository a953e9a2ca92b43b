"""Run an app as release 1.0 did, so that its jobs resume and verify with the same output.

specs.py marks those jobs as `lenient`. They differ from new jobs in these ways:

- Every --arg is a string, which the app may replace once it has read it (`WatchedArguments`).
- A key's values are an iterator, which may start again for another loop (`with_iterator`).
- A function may return a tuple of its results (`with_tuples`).
- An upload may include files that the app names but does not declare.
- A record on which map() cannot import a module may be skipped.
- With `escape = False`, a separator in a field is escaped instead of refused (`raw_line`).
- The `fields` reader assumes that backslashes are escapes, unless the input says otherwise.
- `combine` is not checked again, and an installed module may hide one of the app's.
"""

from __future__ import annotations

import linecache
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sized
from functools import wraps
from inspect import GEN_CLOSED, GEN_CREATED, getgeneratorstate, isgeneratorfunction, unwrap
from typing import Any, cast

from faultline_migrations.loop_analysis import Loop, Loops, LoopStart

#: After this many passes over one key's values, the app must be waiting for them to run out.
MAX_PASSES = 1_000_000

Function = Callable[[Any, Any], Iterable[Any]]


class WatchedArguments(dict[str, Any]):
    """An app's `arguments`, which removes each --arg from ``unread`` when the app reads it."""

    def __init__(self, arguments: Mapping[str, Any], unread: dict[str, object]) -> None:
        super().__init__(arguments)
        self._unread = unread

    def __getitem__(self, name: str) -> Any:
        return self._note(name, super().__getitem__(name))

    def get(self, name: str, default: Any = None) -> Any:
        return self._note(name, super().get(name, default))

    def pop(self, name: str, *default: Any) -> Any:
        return self._note(name, super().pop(name, *default))

    def _note(self, name: str, value: Any) -> Any:
        if name in self._unread and value is self._unread[name]:
            del self._unread[name]
        return value


def raw_line(key_fields: tuple[str, ...], value_fields: tuple[str, ...]) -> bytes:
    """Format a line for an app with `escape = False`, even if it cannot be read back."""
    if value_fields:
        key_fields = tuple(text.replace("\t", r"\t") for text in key_fields)
    row = "\t".join(key_fields + value_fields).replace("\n", r"\n")
    return row.encode("utf-8", "surrogateescape") + b"\n"


def with_tuples(name: str, function: Function, source: str) -> Function:
    """Wrap the app's function called ``name``, so that a tuple of results becomes a list."""
    if isgeneratorfunction(function):
        return function

    if code := getattr(unwrap(function), "__code__", None):
        source += "".join(linecache.getlines(code.co_filename))
    # Two pairs look the same as a key and a value that are both tuples, so 1.0 went by the source.
    accepts_two_pairs = "return tuple(" in source

    def holds_results(result: tuple[Any, ...]) -> bool:
        if name != "map":
            return len(result) == 1
        holds_pairs = all(isinstance(element, tuple | list) for element in result)
        return holds_pairs and (len(result) != 2 or accepts_two_pairs)

    @wraps(function)
    def wrapper(key: Any, value: Any) -> Iterable[Any]:
        result = function(key, value)
        return list(result) if isinstance(result, tuple) and holds_results(result) else result

    return wrapper


def with_iterator(function: Function, path: str, source: str) -> Function:
    """Wrap the reduce() or combine() of the app at ``path``, so that it receives an iterator."""
    loops = Loops(path, source)
    return lambda key, values: function(key, _Values(values, loops))


class _Values:
    """An iterator that starts again if the app's previous loop was meant to read all of it."""

    def __init__(self, items: Iterable[Any], loops: Loops) -> None:
        self._items = items
        self._loops = loops
        self._passes = 0
        #: Where the latest loop began, or None if the app has only called next() in this pass.
        self._latest_loop: LoopStart | None = None

    def __iter__(self) -> Iterator[Any]:
        if self._passes == 0 or self._starts_again():
            self._begin_pass()
        else:
            self._is_continued = getgeneratorstate(self._cursor) != GEN_CREATED

        caller = sys._getframe(1)
        self._latest_loop = (caller.f_code, caller.f_lasti)
        return self._cursor

    def __next__(self) -> Any:
        if self._passes == 0 or (self._has_ended() and self._starts_again()):
            self._begin_pass()
            self._latest_loop = None
        return next(self._cursor)

    def __len__(self) -> int:
        if self._passes and not self._starts_again():  # The caller may mean the remaining values.
            raise TypeError("The values have no len() after some of them have been read.")
        return len(cast(Sized, self._items))

    def __bool__(self) -> bool:
        return True  # Every key has a value.

    def _begin_pass(self) -> None:
        if self._passes == MAX_PASSES:
            raise RuntimeError(f"The values were read from the start {MAX_PASSES:,} times.")
        self._passes += 1
        # Unlike other iterators, a generator shows whether it has started or ended.
        self._cursor: Generator[Any, None, None] = (item for item in self._items)
        self._is_continued = False

    def _has_ended(self) -> bool:
        return getgeneratorstate(self._cursor) == GEN_CLOSED

    def _starts_again(self) -> bool:
        if not self._latest_loop or self._is_continued:
            return False  # The app is treating the values as an iterator.

        loop = self._loops.at(self._latest_loop)
        if loop is Loop.MAY_STOP:
            return self._has_ended()
        return loop is Loop.WHOLE
