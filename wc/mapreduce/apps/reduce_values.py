"""The values that reduce() and combine() receive, which can be read more than once.

Some apps treat the values as a collection, and expect each loop to start from the beginning:

    yield sum(values) / sum(1 for _ in values)

Others treat them as an iterator, and expect each loop to continue from the previous one:

    while batch := list(islice(values, 100)):

For a key with a few values, both make exactly the same calls, so only the source can tell them
apart. We go by the line that began the previous loop. This is a guess, so the job warns whenever a
loop follows an unfinished one or finds no values left, and fails if it never stops starting again.
An app avoids the guess with `values = list(values)` or `values = iter(values)`.
"""

from __future__ import annotations

import ast
import linecache
import sys
from array import array
from collections.abc import Iterable, Iterator, Sized
from contextlib import suppress
from enum import Enum, auto
from itertools import chain, islice, pairwise, starmap
from pathlib import Path
from tempfile import SpooledTemporaryFile
from types import CodeType, FunctionType
from typing import Any, cast
from weakref import finalize

from msgspec import msgpack

from wc.mapreduce.ordered_encoding import decode_cached

#: How many values to decode at a time.
BATCH = 200
#: A key's values are moved to a temporary file once they exceed this many bytes.
MEMORY_BYTES = 8 << 20
#: After this many passes over one key's values, the app must be waiting for them to run out.
MAX_PASSES = 1_000_000
REMEDY = (
    "Begin the function with `values = list(values)` to start again each time, or with "
    "`values = iter(values)` to continue."
)


class Values:
    """An iterator that starts again when an app begins another pass over it.

    ``items`` must be a list or a Spool.
    """

    __slots__ = ("_code", "_cursor", "_is_continued", "_items", "_line", "_loops", "_passes")
    _cursor: Any  # a generator
    _code: CodeType | None

    def __init__(self, items: Iterable[Any], loops: Loops) -> None:
        self._items, self._loops = items, loops
        self._line = 0  # where the latest loop began, or -1 if the app has only called next()
        self._passes = 0

    def __iter__(self) -> Iterator[Any]:
        caller = sys._getframe(1)
        if not self._line or self._starts_again():
            if self._line and self._cursor.gi_frame:  # The previous loop has not finished.
                self._warn()
            self._begin_pass()
        else:
            has_ended = not self._cursor.gi_frame
            self._is_continued = has_ended or self._cursor.gi_suspended
            if self._code:
                self._warn()
            elif has_ended:
                self._loops.unclear.add((caller.f_code.co_filename, caller.f_lineno))
        self._code, self._line = caller.f_code, caller.f_lineno
        return self._cursor  # type: ignore[no-any-return]

    def __next__(self) -> Any:
        if follows_loop := self._line > 0 and self._has_ended():
            self._warn()
        if not self._line or (follows_loop and self._starts_again()):
            self._begin_pass()
            self._code, self._line = None, -1
        return next(self._cursor)

    def __len__(self) -> int:
        if self._line and not self._starts_again():  # The caller may mean the remaining values.
            raise TypeError("'Values' has no len() after some of them have been read")
        return len(cast(Sized, self._items))

    def __bool__(self) -> bool:
        return True  # Every key has a value.

    def _begin_pass(self) -> None:
        if self._passes == MAX_PASSES:
            raise RuntimeError(
                f"The values were read from the start {MAX_PASSES:,} times. {REMEDY}"
            )
        self._passes += 1
        self._cursor, self._is_continued = _read(self._items), False

    def _has_ended(self) -> bool:
        return not self._cursor.gi_frame

    def _warn(self) -> None:
        """Report the latest loop, if there is one."""
        if self._code:
            self._loops.unclear.add((self._code.co_filename, self._line))

    def _starts_again(self) -> bool:
        loop = self._loops.at(self._code.co_filename, self._line) if self._code else Loop.STEP
        is_whole = loop is Loop.WHOLE or (loop is Loop.MAY_STOP and self._has_ended())
        return is_whole and not self._is_continued


def _read(items: Iterable[Any]) -> Iterator[Any]:
    yield from items


def stored(encoded: Iterator[bytes], folder: Path) -> Iterable[Any]:
    """Return a key's decoded values, using a temporary file in ``folder`` if there are many."""
    first = list(islice(encoded, BATCH))
    return list(map(decode_cached, first)) if len(first) < BATCH else Spool(first, encoded, folder)


class Spool:
    """Values that may not fit in memory. Several loops can read them at the same time."""

    def __init__(self, batch: list[bytes], rest: Iterator[bytes], folder: Path) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES, dir=str(folder))  # noqa: SIM115
        finalize(self, self._file.close)
        self._offsets, self._count = array("Q", [0]), 0
        while batch:
            self._offsets.append(self._offsets[-1] + self._file.write(msgpack.encode(batch)))
            self._count += len(batch)
            batch = list(islice(rest, BATCH))

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Any]:
        return map(
            decode_cached, chain.from_iterable(starmap(self._batch, pairwise(self._offsets)))
        )

    def _batch(self, begin: int, end: int) -> list[bytes]:
        self._file.seek(begin)
        return msgpack.decode(self._file.read(end - begin), type=list[bytes])


class Loop(Enum):
    """What a loop over the values means for the next one."""

    WHOLE = auto()  # The next loop starts again.
    MAY_STOP = auto()  # The next loop starts again if this one reached the end.
    STEP = auto()  # The next loop continues.


#: The functions that do not read to the end of their argument.
CALLS = {
    "iter": Loop.MAY_STOP,
    "next": Loop.STEP,
    "zip": Loop.STEP,
    "islice": Loop.STEP,
    "takewhile": Loop.STEP,
}
#: Functions that make a single pass over their argument.
SINGLE_PASS = ("sum", "min", "max", "list", "tuple", "set", "sorted", "groupby", "nlargest")


class Loops:
    """Classifies the loops in an app and the modules that it uses.

    ``unclear`` collects the file and line of each loop that needs a warning.
    """

    def __init__(self, path: str, source: str) -> None:
        self._app = path, source
        self._files: dict[str, dict[int, Loop] | None] = {}
        self.unclear: set[tuple[str, int]] = set()

    def at(self, file: str, line: int) -> Loop:
        if file not in self._files:
            source = self._app[1] if file == self._app[0] else "".join(linecache.getlines(file))
            self._files[file] = None
            with suppress(SyntaxError):
                self._files[file] = dict(_classify(ast.parse(source))) if source else None
        lines = self._files[file]
        return Loop.MAY_STOP if lines is None else lines.get(line, Loop.WHOLE)


def _classify(tree: ast.Module) -> Iterator[tuple[int, Loop]]:
    """Yield the lines whose loops may stop early. A later item overrides an earlier one."""
    found: list[tuple[Loop, int, int | None]] = []
    aliases = (node for node in ast.walk(tree) if isinstance(node, ast.alias))
    calls = CALLS | {
        one.asname: CALLS[one.name] for one in aliases if one.asname and one.name in CALLS
    }
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Name("next"), [ast.Name(), *_]):
                pass  # This does not begin a loop.
            case ast.Call(_, [first, *_]) | ast.For(iter=first) if _is_copy(first):
                pass
            case ast.Call(ast.Name(name) | ast.Attribute(_, name)) if name in calls:
                found.append((calls[name], node.lineno, node.end_lineno))
            case ast.Try(body):
                found.append((Loop.MAY_STOP, node.lineno, body[-1].end_lineno))
            case ast.For():
                for inner in ast.walk(node):
                    if isinstance(inner, ast.Break | ast.Return | ast.Raise):
                        kind = Loop.STEP if isinstance(inner, ast.Break) else Loop.MAY_STOP
                        found.append((kind, node.lineno, node.iter.end_lineno))
    for kind, begin, end in sorted(found, key=lambda item: item[0].value):
        for line in range(begin, (end or begin) + 1):
            yield line, kind


def _is_copy(node: ast.expr) -> bool:
    """Return True if an expression reads all of its input at once."""
    function = getattr(getattr(node, "func", None), "id", "")
    if isinstance(node, ast.Call) and function == "reversed":
        return all(map(_is_copy, node.args))
    return function in ("sorted", "list", "tuple", "set") or isinstance(node, ast.ListComp)


def reads_once(function: object, path: str, tree: ast.Module) -> bool:
    """Return True if an app's function clearly makes a single pass, so values need not be kept."""
    if not isinstance(function, FunctionType) or function.__code__.co_filename != path:
        return False
    for name in set(SINGLE_PASS).intersection(function.__code__.co_names, function.__globals__):
        if getattr(function.__globals__[name], "__module__", "") not in ("heapq", "itertools"):
            return False  # The app has its own function with this name.
    for node in tree.body:
        match node:
            case ast.FunctionDef(args=ast.arguments([], [_, values]), decorator_list=[]) if (
                node.lineno == function.__code__.co_firstlineno
            ):
                uses = [one for one in ast.walk(node) if getattr(one, "id", None) == values.arg]
                return len(uses) == 1 and any(uses[0] in _read_once(line) for line in node.body)
    return False


def _read_once(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the expressions that a statement iterates over, unless it may do so repeatedly."""
    match node:
        case (
            ast.For(iter=items)
            | ast.YieldFrom(items)
            | ast.GeneratorExp(_, [ast.comprehension(iter=items), *_])
        ):
            yield items
            yield from _read_once(items)
        case ast.Call(
            ast.Name(name) | ast.Attribute(ast.Name("heapq" | "itertools"), name), given
        ) if name in SINGLE_PASS:
            for items in given:
                yield items
                yield from _read_once(items)
        case ast.Expr() | ast.Assign() | ast.Yield() | ast.Return() | ast.Tuple() | ast.Call():
            for child in ast.iter_child_nodes(node):
                yield from _read_once(child)
