"""Tell from an app's source how it reads a key's values. See values.py for why this matters."""

from __future__ import annotations

import ast
import linecache
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum, auto
from types import FunctionType


class Loop(Enum):
    """What a loop over the values means for the next one."""

    WHOLE = auto()  # The next loop starts again.
    MAY_STOP = auto()  # The next loop starts again if this one reached the end.
    UNCLEAR = auto()  # The next loop continues, with a warning.
    STEP = auto()  # The next loop continues.


#: The functions that do not read to the end of their argument.
CALLS = {
    "iter": Loop.MAY_STOP,
    "next": Loop.UNCLEAR,
    "zip": Loop.UNCLEAR,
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
                        kind = Loop.UNCLEAR if isinstance(inner, ast.Break) else Loop.MAY_STOP
                        found.append((kind, node.lineno, node.iter.end_lineno))
    for kind, begin, end in sorted(found, key=lambda item: item[0].value):
        for line in range(begin, (end or begin) + 1):
            yield line, kind


def _is_copy(node: ast.expr) -> bool:
    """Return True if an expression reads all of its input at once."""
    function = getattr(getattr(node, "func", None), "id", "")
    return function in ("sorted", "list", "tuple", "set") or isinstance(node, ast.ListComp)


def reads_once(function: object, path: str, tree: ast.Module) -> bool:
    """Return True if an app's function clearly makes a single pass, so values need not be kept."""
    if not isinstance(function, FunctionType) or function.__code__.co_filename != path:
        return False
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
