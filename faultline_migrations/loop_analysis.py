"""Work out from an app's source how it reads a key's values, as 1.0 did (see lenient_apps.py)."""

from __future__ import annotations

import ast
import linecache
from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum, auto
from types import CodeType

#: The instruction that began a loop: its code object, and its offset in bytes.
LoopStart = tuple[CodeType, int]


class Loop(IntEnum):
    """What a loop over the values means for the next one. If several apply, the greatest wins."""

    WHOLE = auto()  # The next loop starts again.
    MAY_STOP = auto()  # The next loop starts again if this one reached the end.
    STEP = auto()  # The next loop continues.


#: The functions that do not read to the end of their argument.
PARTIAL_READERS = {
    "iter": Loop.MAY_STOP,
    "next": Loop.STEP,
    "zip": Loop.STEP,
    "islice": Loop.STEP,
    "takewhile": Loop.STEP,
}
#: The functions that read to the end of their argument, apart from those in _is_copy().
WHOLE_READERS = ("array", "deque", "dict", "frozenset", "fsum", "join", "max", "min", "prod", "sum")
#: The functions that only begin their loops once their result is read.
LATE_STARTERS = ("chain", "from_iterable")


class Loops:
    """Classifies the loops in an app and the modules that it uses."""

    def __init__(self, path: str, source: str) -> None:
        self._app_path = path
        self._app_source = source
        self._kinds_by_file: dict[str, dict[ast.AST, Loop]] = {}
        self._kinds_by_start: dict[LoopStart, Loop] = {}

    def at(self, start: LoopStart) -> Loop:
        """Return the kind of the loop that an instruction begins."""
        kind = self._kinds_by_start.get(start)
        if kind is None:
            kind = self._classify(start)
            self._kinds_by_start[start] = kind
        return kind

    def _classify(self, start: LoopStart) -> Loop:
        code, _ = start
        file = code.co_filename
        if file not in self._kinds_by_file:
            self._kinds_by_file[file] = self._classify_file(file)

        kinds = self._kinds_by_file[file]
        node = _innermost_node(kinds, start)
        if node is None:
            return Loop.MAY_STOP

        chains = [stage for stage in _pipeline(node) if _function_name(stage) in LATE_STARTERS]
        return max(kinds[candidate] for candidate in (node, *chains))

    def _classify_file(self, file: str) -> dict[ast.AST, Loop]:
        """Classify a file's nodes. There are none if its source is unavailable or invalid."""
        is_app = file == self._app_path
        source = self._app_source if is_app else "".join(linecache.getlines(file))
        try:
            return _classify_nodes(ast.parse(source))
        except SyntaxError:
            return {}


def _position(start: LoopStart) -> tuple[int | None, int | None, int | None, int | None]:
    """Return an instruction's first line, last line, first column and end column."""
    code, offset = start
    return list(code.co_positions())[offset // 2]  # There is a position for every two bytes.


def _innermost_node(nodes: Iterable[ast.AST], start: LoopStart) -> ast.AST | None:
    """Return the last of ``nodes`` that contains an instruction. Parents must come first."""
    line, end_line, column, end_column = _position(start)
    if None in (line, end_line, column, end_column):
        return None

    innermost = None
    for node in nodes:
        if isinstance(node, ast.expr | ast.stmt):
            begins_before = (node.lineno, node.col_offset) <= (line, column)
            ends_after = (node.end_lineno, node.end_col_offset) >= (end_line, end_column)
            if begins_before and ends_after:
                innermost = node
    return innermost


def _classify_nodes(tree: ast.Module) -> dict[ast.AST, Loop]:
    """Return the kind of loop that each node would begin, if it were given the values."""
    partial_readers = _partial_readers(tree)
    kinds = dict.fromkeys(ast.walk(tree), Loop.WHOLE)
    for node in ast.walk(tree):
        kind = _kind_of(node, partial_readers)
        if kind is not Loop.WHOLE:
            for stopped in _stopped_by(node):
                kinds[stopped] = max(kinds[stopped], kind)
    return kinds


def _partial_readers(tree: ast.Module) -> dict[str, Loop]:
    """Return PARTIAL_READERS, plus any other names that a module imports them under."""
    readers = dict(PARTIAL_READERS)
    for node in ast.walk(tree):
        match node:
            case ast.alias(name=name, asname=str(new_name)) if name in PARTIAL_READERS:
                readers[new_name] = PARTIAL_READERS[name]
    return readers


def _kind_of(node: ast.AST, partial_readers: Mapping[str, Loop]) -> Loop:
    """Return whether a node may leave a loop unfinished, and how."""
    match node:
        case ast.Try():  # An exception may interrupt any loop in its body.
            return Loop.MAY_STOP
        case ast.For(iter=iterable) | ast.Call(args=[iterable, *_]) if _is_copy(iterable):
            return Loop.WHOLE  # For example, `for value in sorted(values)` reads them all first.
        case ast.For():
            return _kind_of_for_loop(node)
        case ast.Call(func=ast.Name("next"), args=[ast.Name(), *_]):
            return Loop.WHOLE  # `next(values)` does not begin a loop.
        case ast.Call(func=ast.Name("zip"), args=[ast.Starred(value=ast.Name())]):
            return Loop.MAY_STOP  # `zip(*values)` reads them all, but `zip(*iterators)` may not.
    return partial_readers.get(_function_name(node), Loop.WHOLE)


def _kind_of_for_loop(loop: ast.For) -> Loop:
    if any(_breaks_out(statement) for statement in loop.body):
        return Loop.STEP
    # An inner loop with a `break` may be reading the same values, and expect to continue.
    if any(isinstance(node, ast.Break | ast.Return | ast.Raise) for node in ast.walk(loop)):
        return Loop.MAY_STOP
    return Loop.WHOLE


def _breaks_out(node: ast.AST) -> bool:
    """Return True if the code has a `break` that belongs to the loop around it."""
    if isinstance(node, ast.Break):
        return True
    if isinstance(node, ast.For | ast.While):
        return any(_breaks_out(statement) for statement in node.orelse)
    return any(_breaks_out(child) for child in ast.iter_child_nodes(node))


def _stopped_by(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes whose loops stop if this node stops early."""
    if isinstance(node, ast.Try):
        for statement in node.body:
            yield from ast.walk(statement)
    else:
        yield from _pipeline(node)


def _pipeline(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node, and the expressions that may supply its items one at a time.

    `zip(names, enumerate(values))` includes the call to enumerate(), but
    `zip(names, [min(values)])` does not include the call to min().
    """
    yield node
    for iterable in _iterables(node):
        if not _reads_all(iterable):
            yield from _pipeline(iterable)


def _iterables(node: ast.AST) -> list[ast.expr]:
    """Return the expressions that a node may take its items from."""
    match node:
        case ast.For(iter=iterable) | ast.NamedExpr(value=iterable):
            return [iterable]
        case ast.GeneratorExp() | ast.ListComp() | ast.SetComp() | ast.DictComp():
            return [loop.iter for loop in node.generators]
        case ast.Call(args=arguments):
            return arguments
        case ast.IfExp(body=first, orelse=second):
            return [first, second]
        case ast.Starred(value=ast.BinOp(left=ast.List(elts=iterators))):
            return iterators  # as in `zip(*[iter(values)] * 2)`
    return []


def _reads_all(node: ast.expr) -> bool:
    """Return True if an expression reads all of its input at once."""
    is_comprehension = isinstance(node, ast.SetComp | ast.DictComp)
    return is_comprehension or _is_copy(node) or _function_name(node) in WHOLE_READERS


def _is_copy(node: ast.expr) -> bool:
    """Return True if an expression copies its input into a list, a tuple or a set."""
    match node:
        case ast.ListComp() | ast.Call(func=ast.Name("sorted" | "list" | "tuple" | "set")):
            return True
        case ast.Call(func=ast.Name("reversed"), args=arguments):
            return all(_is_copy(argument) for argument in arguments)
    return False


def _function_name(node: ast.AST) -> str:
    """Return the name of the function or method that a node calls, or "" if it is not a call."""
    match node:
        case ast.Call(func=ast.Name(name) | ast.Attribute(attr=name)):
            return name
    return ""
