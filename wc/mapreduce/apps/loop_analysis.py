"""Work out from an app's source how it reads a key's values (see reduce_values.py)."""

from __future__ import annotations

import ast
import linecache
from collections.abc import Iterator, Mapping
from enum import Enum, auto
from types import FunctionType
from typing import NamedTuple

#: A file name and a line number.
SourceLine = tuple[str, int]


class Loop(Enum):
    """What a loop over the values means for the next one."""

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
#: Functions that make a single pass over their argument.
SINGLE_PASS = ("sum", "min", "max", "list", "tuple", "set", "sorted", "groupby", "nlargest")
#: The modules that provide those of SINGLE_PASS that are not built in.
SINGLE_PASS_MODULES = ("heapq", "itertools")
#: Nodes that evaluate each of their children once.
STRAIGHT_LINE = (ast.Expr, ast.Assign, ast.Yield, ast.Return, ast.Tuple, ast.Call)


class Loops:
    """Classifies the loops in an app and the modules that it uses.

    ``unclear`` collects the file and line of each loop that needs a warning.
    """

    def __init__(self, path: str, source: str) -> None:
        self._app_path = path
        self._app_source = source
        self._loops_by_file: dict[str, dict[int, Loop] | None] = {}
        self.unclear: set[SourceLine] = set()

    def at(self, file: str, line: int) -> Loop:
        """Return the kind of the loop that begins on a line."""
        if file not in self._loops_by_file:
            self._loops_by_file[file] = self._classify_file(file)

        loops = self._loops_by_file[file]
        if loops is None:
            return Loop.MAY_STOP
        return loops.get(line, Loop.WHOLE)

    def _classify_file(self, file: str) -> dict[int, Loop] | None:
        """Return the kind of each loop in a file that may stop early, by line number.

        Returns None if the file's source is unavailable or cannot be parsed.
        """
        is_app = file == self._app_path
        source = self._app_source if is_app else "".join(linecache.getlines(file))
        if not source:
            return None

        try:
            return _classify_lines(ast.parse(source))
        except SyntaxError:
            return None


class _EarlyStop(NamedTuple):
    """Some lines on which a loop may begin and then stop before the end of the values."""

    kind: Loop
    first_line: int
    last_line: int | None

    @property
    def lines(self) -> range:
        last_line = self.last_line or self.first_line
        return range(self.first_line, last_line + 1)


def _classify_lines(tree: ast.Module) -> dict[int, Loop]:
    """Find the loops that may stop early, and return their kinds by line number."""
    partial_readers = _partial_readers(tree)
    kinds: dict[int, Loop] = {}
    for node in ast.walk(tree):
        stop = _early_stop(node, partial_readers)
        if stop is None:
            continue

        for line in stop.lines:
            if kinds.get(line) is not Loop.STEP:  # STEP takes precedence over MAY_STOP.
                kinds[line] = stop.kind
    return kinds


def _partial_readers(tree: ast.Module) -> dict[str, Loop]:
    """Return PARTIAL_READERS, plus any other names that a module imports them under."""
    readers = dict(PARTIAL_READERS)
    for node in ast.walk(tree):
        match node:
            case ast.alias(name=name, asname=str(new_name)) if name in PARTIAL_READERS:
                readers[new_name] = PARTIAL_READERS[name]
    return readers


def _early_stop(node: ast.AST, partial_readers: Mapping[str, Loop]) -> _EarlyStop | None:
    """Return the lines on which a node may leave a loop over the values unfinished, if any."""
    if isinstance(node, ast.Try):  # An exception may interrupt any loop in its body.
        return _EarlyStop(Loop.MAY_STOP, node.lineno, node.body[-1].end_lineno)
    if isinstance(node, ast.Call) and (kind := _kind_of_call(node, partial_readers)):
        return _EarlyStop(kind, node.lineno, node.end_lineno)
    if isinstance(node, ast.For) and (kind := _kind_of_for_loop(node)):
        return _EarlyStop(kind, node.lineno, node.iter.end_lineno)
    return None


def _kind_of_call(call: ast.Call, partial_readers: Mapping[str, Loop]) -> Loop | None:
    """Classify the loop that a call begins. Returns None if the call cannot stop a loop early."""
    match call:
        case ast.Call(func=ast.Name("next"), args=[ast.Name(), *_]):
            return None  # `next(values)` does not begin a loop.
        case ast.Call(args=[first_argument, *_]) if _is_copy(first_argument):
            return None  # All the values have been read before the call.
        case ast.Call(func=ast.Name(name) | ast.Attribute(attr=name)):
            return partial_readers.get(name)
    return None


def _kind_of_for_loop(loop: ast.For) -> Loop | None:
    """Classify how a `for` loop may stop early. Returns None if it always reads all the values."""
    if _is_copy(loop.iter):  # For example, `for value in sorted(values)` reads them all first.
        return None

    nodes = list(ast.walk(loop))
    if any(isinstance(node, ast.Break) for node in nodes):
        return Loop.STEP
    if any(isinstance(node, ast.Return | ast.Raise) for node in nodes):
        return Loop.MAY_STOP
    return None


def _is_copy(node: ast.expr) -> bool:
    """Return True if an expression reads all of its input at once."""
    match node:
        case ast.ListComp() | ast.Call(func=ast.Name("sorted" | "list" | "tuple" | "set")):
            return True
        case ast.Call(func=ast.Name("reversed"), args=arguments):
            return all(_is_copy(argument) for argument in arguments)
    return False


def reads_once(function: object, path: str, tree: ast.Module) -> bool:
    """Return True if an app's function clearly iterates over its values only once.

    The values for such a function need not be stored. ``path`` and ``tree`` are the app's path and
    syntax tree.
    """
    if not isinstance(function, FunctionType):
        return False
    is_defined_in_app = function.__code__.co_filename == path
    if not is_defined_in_app:
        return False

    definition = _simple_definition(tree, function.__code__.co_firstlineno)
    if definition is None or _uses_redefined_function(function):
        return False
    return _only_iterates_over_values(definition)


def _only_iterates_over_values(definition: ast.FunctionDef) -> bool:
    """Return True if a function mentions its `values` parameter once, to make one pass over it."""
    _, values_parameter = definition.args.args
    variables = [node for node in ast.walk(definition) if isinstance(node, ast.Name)]
    uses = [variable for variable in variables if variable.id == values_parameter.arg]
    if len(uses) != 1:
        return False

    only_use = uses[0]
    return any(only_use in _iterated_once(statement) for statement in definition.body)


def _uses_redefined_function(function: FunctionType) -> bool:
    """Return True if a function uses the app's own version of a SINGLE_PASS function, like sum."""
    for name in function.__code__.co_names:
        if name in SINGLE_PASS and name in function.__globals__:
            module = getattr(function.__globals__[name], "__module__", "")
            if module not in SINGLE_PASS_MODULES:
                return True
    return False


def _simple_definition(tree: ast.Module, line: int) -> ast.FunctionDef | None:
    """Return the top-level function on a line, if it has two plain parameters and no decorators."""
    for node in tree.body:
        if isinstance(node, ast.FunctionDef) and node.lineno == line:
            has_two_parameters = len(node.args.args) == 2 and not node.args.posonlyargs
            if has_two_parameters and not node.decorator_list:
                return node
    return None


def _iterated_once(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the expressions that a statement iterates over, unless it may do so repeatedly."""
    iterables = _direct_iterables(node)
    if iterables is not None:
        for iterable in iterables:
            yield iterable
            yield from _iterated_once(iterable)
    elif isinstance(node, STRAIGHT_LINE):
        for child in ast.iter_child_nodes(node):
            yield from _iterated_once(child)


def _direct_iterables(node: ast.AST) -> list[ast.expr] | None:
    """Return the expressions that a node iterates over once, such as `values` in `sum(values)`.

    Returns None if the node is neither a loop nor a call to a SINGLE_PASS function.
    """
    match node:
        case ast.For(iter=iterable) | ast.YieldFrom(value=iterable):
            return [iterable]
        case ast.GeneratorExp(generators=[outermost_loop, *_]):
            return [outermost_loop.iter]
        case ast.Call(func=ast.Name(name)) if name in SINGLE_PASS:
            return node.args
        case ast.Call(func=ast.Attribute(value=ast.Name(module), attr=name)):
            if module in SINGLE_PASS_MODULES and name in SINGLE_PASS:
                return node.args
    return None
