"""Execute an app's source with its arguments, and check what it defines.

The --arg values are applied as soon as the app defines its `arguments`, so that all its code sees
them. The checks catch mistakes that would otherwise be noticed late, or not at all.
"""

from __future__ import annotations
import __future__

import ast
import dis
import inspect
import linecache
import os
import re
import reprlib
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from faultline_common.files.redaction import printable
from wc.errors import AppError
from wc.jobs.tasks import Workspace
from wc.mapreduce.apps import app_environment, neighbours
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import FAILURES, App, Function, Locations, describe
from wc.mapreduce.apps.reduce_values import Loops, reads_once
from wc.mapreduce.formats.readers import READERS
from wc.mapreduce.ordered_encoding import forget_classes, without_names

DEFAULT_READER = "lines"
FUNCTIONS = ("map", "reduce", "combine")
#: Expressions that are always fine to return.
SEQUENCES = (ast.List, ast.ListComp, ast.GeneratorExp)
#: Imports inside these constructs are ignored, because they may never run or may have a fallback.
CONDITIONAL = (ast.If, ast.IfExp, ast.Try, ast.While)
#: The names of the app's dict of defaults, and of the hook that overrides them.
NAME, HOOK = "arguments", "__apply_arguments__"


def load(
    source: AppSource, workspace: Workspace, arguments: Mapping[str, str], reader: str, version: int
) -> App:
    """Load an app in its workspace, with ``arguments`` overriding its defaults.

    ``version`` selects the rules that it follows (wc/jobs/tasks.py).
    Raises AppError if the app or its arguments are invalid.
    """
    path = printable(source.path)
    locations = Locations(source.path, *app_environment.enter(source, workspace))
    warnings: set[str] = set()
    forget_classes()
    try:
        tree = ast.parse(source.text, source.path)
        if arguments and version > 1:
            tree = _InsertHooks().visit(tree)
        module = _run(tree, locations, arguments, warnings)
    except FAILURES as error:
        raise AppError(f"{locations.of(error)}: {describe(error)}") from error
    _check_arguments(path, arguments, getattr(module, "arguments", {}))
    functions = {name: call for name in FUNCTIONS if callable(call := getattr(module, name, None))}
    if missing := [name for name in FUNCTIONS[:2] if name not in functions]:
        raise AppError(f"{path} must define a {'() and a '.join(missing)}() function.")
    uses_key = _uses_key(functions["reduce"])
    rereads = frozenset(
        name for name in functions if not reads_once(functions[name], source.path, tree)
    )
    for name, function in functions.items():
        if function is not sum:
            functions[name] = _must_yield(name, function, source.text, locations)
            if version < 3 and name != "reduce":
                functions[name] = _with_plain_tuples(functions[name])
    _keep_builtin_map(module)
    reader = reader or getattr(module, "reader", DEFAULT_READER)
    if reader not in READERS:
        raise AppError(f"{path}: The reader must be one of {', '.join(READERS)}, got {reader!r}.")
    warnings.update(_shadowed(source, workspace, locations))
    escapes = getattr(module, "escape", True) is not False
    loops = Loops(source.path, source.text) if version >= 3 else None
    return App(locations, reader, functions, escapes, uses_key, loops, rereads, warnings)


def _with_plain_tuples(function: Function) -> Function:
    return lambda key, value: map(without_names, function(key, value))


def _uses_key(function: Any) -> bool:
    """Return False if a function ignores its key, so that only its values can contain the key."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if not code or code.co_argcount < 2:
        return True
    key = code.co_varnames[int(inspect.ismethod(function))]
    operands = (one.argval for one in dis.get_instructions(code) if one.opcode in dis.haslocal)
    is_read = any(key in (names if type(names) is tuple else [names]) for names in operands)
    return is_read or key in code.co_cellvars


def _keep_builtin_map(module: ModuleType) -> None:
    """Make `map(str, values)` work in an app, although its own map() hides the built-in."""
    own = module.map

    def either(*args: Any, **kwargs: Any) -> Any:
        return (map if args and callable(args[0]) else own)(*args, **kwargs)

    if isinstance(own, FunctionType):
        either.__dict__ = own.__dict__  # Apps may store data in function attributes.
        vars(module)["map"] = either


def _check_arguments(path: str, arguments: Mapping[str, str], defaults: object) -> None:
    if not isinstance(defaults, Mapping):
        raise AppError(f"{path}: `arguments` must be a dict of defaults, got {defaults!r}.")
    if unknown := sorted(arguments.keys() - defaults.keys()):
        hint = f"Valid arguments: {', '.join(sorted(defaults))}."
        if not defaults:
            hint = "The app takes no arguments."
        raise AppError(f"{path} has no argument named {' or '.join(unknown)}. {hint}")


def _run(
    tree: ast.Module, locations: Locations, arguments: Mapping[str, str], warnings: set[str]
) -> ModuleType:
    """Execute an app's source and return it as a module.

    Exceptions from the app propagate. Raises ImportError if the app's `map`, `combine` or `reduce`
    function imports a missing module, so that the problem is reported before any task runs.
    """
    module = _new_module(locations.file)

    def execute(flags: int = 0) -> None:
        overrides = _Overrides(arguments, vars(module), warnings)
        code = compile(tree, locations.app, "exec", flags, dont_inherit=True)
        exec(code, vars(module))  # noqa: S102 - running the user's code is the point
        overrides.apply()

    try:
        execute()
    except NameError:  # The name may be in an annotation, so retry without evaluating annotations.
        execute(__future__.annotations.compiler_flag)
    _check_imports(tree)
    return module


def _new_module(file: str) -> ModuleType:
    # Dataclasses look up their module in sys.modules. The prefix avoids shadowing a real module.
    name = Path(file).stem
    module = ModuleType(f"app_{name}")
    module.__file__ = file
    sys.modules[module.__name__] = module
    # A helper that imports the app must not get a second copy, which would lack the --arg values.
    if getattr(sys.modules.get(name), "__file__", None) == file:
        del sys.modules[name]
    spec = find_spec(name) if name.isidentifier() and name not in sys.modules else None
    if spec and spec.origin == file:
        sys.modules[name] = module
    return module


def _must_yield(
    name: str, function: Callable[..., Any], source: str, locations: Locations
) -> Function:
    """Wrap the app function called ``name``, so that returning a single result raises AppError.

    A returned string, tuple or dict can be iterated over, so it would silently turn into one result
    per character or item. A value that a generator returns would be lost.
    """
    code = getattr(inspect.unwrap(function), "__code__", None)
    file, first_line = (code.co_filename, code.co_firstlineno) if code else (locations.app, 0)
    if file != locations.app:
        source = "".join(linecache.getlines(file))
    returned = _returned_by(ast.parse(source), first_line)
    builds_tuple = bool(returned) and all(ast.unparse(one).startswith("tuple(") for one in returned)

    def refusal(result: object) -> AppError:
        lines = [node.lineno for node in returned if not isinstance(node, SEQUENCES)]
        where = locations.format(file, " or ".join(map(str, lines)) or first_line)
        example = "yield key, value" if name == "map" else "yield value"
        return AppError(
            f"{where}: {name}() returned {reprlib.repr(result)}, but it must yield its results. "
            f"Use `{example}` instead of `return`."
        )

    def generator(key: Any, value: Any) -> Iterator[Any]:
        result = yield from function(key, value)
        is_empty = isinstance(result, list | tuple) and not result
        if not (result is None or isinstance(result, bool) or is_empty):
            raise refusal(result)

    def ordinary(key: Any, value: Any) -> Any:
        result = function(key, value)
        if type(result) is not list and _is_single(result, name, builds_tuple):
            raise refusal(result)
        return result

    if inspect.isgeneratorfunction(function):
        return generator if returned else function
    return ordinary


def _is_single(result: object, name: str, builds_tuple: bool) -> bool:
    """Return True if a return value looks like one result rather than a collection of results."""
    if isinstance(result, tuple):
        if name != "map":
            return len(result) > 1
        has_pairs = all(isinstance(item, tuple | list) for item in result)
        # Two pairs look the same as a key and a value that are both tuples.
        return not has_pairs or (len(result) == 2 and not builds_tuple)
    return isinstance(result, str | bytes | bytearray | Mapping) or not isinstance(result, Iterable)


def _returned_by(tree: ast.Module, first_line: int) -> list[ast.expr]:
    """Return the expressions that the function starting at ``first_line`` returns."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef):
            start = node.decorator_list[0] if node.decorator_list else node
            if start.lineno == first_line:
                return list(_returned(node))
    return []


def _returned(node: ast.AST) -> Iterator[ast.expr]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Return) and child.value:
            yield child.value
        elif not isinstance(child, ast.FunctionDef):
            yield from _returned(child)


def _check_imports(tree: ast.Module) -> None:
    """Look for an import that would fail in one of the FUNCTIONS, or in any function they call.

    Raises ImportError with ``lineno`` set to the line of the import.
    """
    definitions: dict[str, list[ast.stmt]] = defaultdict(list)
    for statement in tree.body:
        for name in _defined(statement):
            definitions[name].append(statement)
    names = list(FUNCTIONS)
    while names:
        for statement in definitions.pop(names.pop(), ()):
            for node in _unconditional(statement):
                if isinstance(node, ast.Name):
                    names.append(node.id)
                for module in neighbours.imported(node):
                    if module not in sys.modules and not find_spec(module):
                        error = ModuleNotFoundError(f"No module named {module!r}", name=module)
                        error.lineno = node.lineno  # type: ignore[attr-defined]
                        raise error


def _defined(statement: ast.stmt) -> list[str]:
    if isinstance(statement, ast.FunctionDef | ast.ClassDef):
        return [statement.name]
    nodes = ast.walk(statement)
    return [n.id for n in nodes if isinstance(n, ast.Name) and isinstance(n.ctx, ast.Store)]


def _unconditional(node: ast.AST) -> Iterator[ast.AST]:
    if not isinstance(node, CONDITIONAL):
        yield node
        for child in ast.iter_child_nodes(node):
            yield from _unconditional(child)


def _shadowed(source: AppSource, workspace: Workspace, locations: Locations) -> Iterator[str]:
    """Describe the files and packages that a loaded app asks for, but does not get.

    A process can only have one module with a given name, and faultline may have imported it first.
    """
    app = printable(source.path)
    directories = [os.path.dirname(locations.file), *filter(None, [workspace.directory])]
    for name in sorted(neighbours.imported_by(ast.parse(source.text), locations.modules)):
        if name not in sys.modules and name not in sys.stdlib_module_names:
            continue
        own = [path for folder in directories if (path := neighbours.module_in(folder, name))]
        own = [path for path in own if os.path.realpath(path) != os.path.realpath(locations.file)]
        if name in sys.modules:
            used = os.path.realpath(getattr(sys.modules[name], "__file__", None) or "/")
            is_used = any(used.startswith(os.path.realpath(path)) for path in own)
        else:  # A function will import it later.
            is_used = any(path in locations.modules for path in own)
        if own and not is_used:
            yield (
                f"{app} imports {name}, but gets the installed module of that name instead of "
                f"{locations.format(str(own[0]), None)}. If it needs your module, rename it."
            )
    for requirement in source.pip if os.path.isdir(workspace.packages) else ():
        if match := re.fullmatch(r"([\w.-]+)(\[.*\])? *[=!~<>].*", requirement):
            yield from _other_version(app, match[1], workspace.packages)


def _other_version(app: str, package: str, directory: str) -> Iterator[str]:
    from importlib import metadata  # noqa: PLC0415 - slow to import

    file = getattr(sys.modules.get(package.lower().replace("-", "_")), "__file__", None)
    if not file or file.startswith(directory):
        return
    elsewhere = [entry for entry in sys.path if entry != directory]
    wanted, used = (
        next((found.version for found in metadata.distributions(name=package, path=path)), None)
        for path in ([directory], elsewhere)
    )
    if wanted and used and wanted != used:
        yield (
            f"{app} runs with {package} {used} instead of {wanted}, because faultline had already "
            "imported it. Check that the app works with this version."
        )


class _Overrides:
    """Replaces the defaults in the `arguments` dict of the module whose globals are ``scope``.

    Whenever the app mistakes a value for a number or a bool, a warning is added to ``warnings``.
    """

    def __init__(
        self, values: Mapping[str, str], scope: dict[str, Any], warnings: set[str]
    ) -> None:
        self._values, self._scope, self._warnings = dict(values), scope, warnings
        self._applied: set[str] = set()
        scope[HOOK] = self.apply

    def apply(self, keep_changes: bool = False) -> None:
        """Override the defaults that exist so far.

        Set ``keep_changes`` after a statement such as `arguments["n"] = int(arguments["n"])`.
        """
        arguments = self._scope.get(NAME)
        if not isinstance(arguments, MutableMapping):
            return
        for name in self._values.keys() & arguments.keys():
            if keep_changes and name in self._applied:
                self._values[name] = arguments[name]
            elif name not in self._applied and isinstance(arguments[name], int | float):
                self._values[name] = self._watched(name, isinstance(arguments[name], bool))
            arguments[name] = self._values[name]
            self._applied.add(name)

    def _watched(self, name: str, is_bool: bool) -> str:
        """Return a value as a string that notices the mistakes which raise no exception."""
        text, warn = self._values[name], self._warnings.add
        start = f"--arg {name}={text} is a string, but the app"

        number = None
        with suppress(ValueError):
            number = float(text)

        class Text(str):
            __hash__ = str.__hash__

            def __bool__(self) -> bool:
                if is_bool and text.lower() in ("false", "no", "off", "0"):
                    warn(
                        f"{start} tests it as a bool, so it counts as true. Convert it in the app."
                    )
                return bool(text)

            def __eq__(self, other: object) -> bool:
                if not is_bool and isinstance(other, int | float) and number == other:
                    warn(f"{start} compares it with a number. Convert it with int() or float().")
                return text == other

            def __ne__(self, other: object) -> bool:
                return not self == other

            def __reduce__(self) -> tuple[Any, ...]:
                return str, (text,)

        return Text(text)


class _InsertHooks(ast.NodeTransformer):
    """Inserts a call to ``_Overrides.apply`` after module-level statements that use `arguments`."""

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr):
            return node
        self.generic_visit(node)
        if not isinstance(node, ast.stmt) or not _uses_arguments(node):
            return node
        keep_changes = isinstance(node, ast.Assign) and _uses_arguments(node.value)
        return [node, *ast.parse(f"{HOOK}({keep_changes})").body]


def _uses_arguments(tree: ast.AST) -> bool:
    for node in ast.walk(tree):
        match node:
            case ast.Name(name) | ast.alias(name, None) | ast.alias(_, name) if name in (NAME, "*"):
                return True
    return False
