"""Execute an app's source, and check what it defines."""

from __future__ import annotations
import __future__

import ast
import dis
import inspect
import sys
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from wc.core.files.redaction import printable
from wc.jobs.tasks import VERSION
from wc.jobs.workspace import Workspace
from wc.mapreduce.apps import app_environment, mistakes
from wc.mapreduce.apps.app_arguments import InsertHooks, Overrides
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import FAILURES, App, Function, Locations, describe
from wc.mapreduce.apps.reduce_values import Loops, reads_once
from wc.mapreduce.formats.readers import READERS
from wc.mapreduce.job_errors import AppError
from wc.mapreduce.ordered_encoding import forget_classes, without_names

DEFAULT_READER = "lines"
FUNCTIONS = ("map", "reduce", "combine")


def load(
    source: AppSource,
    workspace: Workspace,
    arguments: Mapping[str, str],
    reader: str = "",
    *,
    version: int = VERSION,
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
            tree = InsertHooks().visit(tree)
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
            functions[name] = mistakes.must_yield(name, function, source.text, locations)
            if version < 3 and name != "reduce":
                functions[name] = _with_plain_tuples(functions[name])
    _keep_builtin_map(module)
    reader = reader or getattr(module, "reader", DEFAULT_READER)
    if reader not in READERS:
        raise AppError(f"{path}: The reader must be one of {', '.join(READERS)}, got {reader!r}.")
    warnings.update(mistakes.shadowed(source, workspace, locations))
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
        overrides = Overrides(arguments, vars(module), warnings)
        code = compile(tree, locations.app, "exec", flags, dont_inherit=True)
        exec(code, vars(module))  # noqa: S102 - running the user's code is the point
        overrides.apply()

    try:
        execute()
    except NameError:  # The name may be in an annotation, so retry without evaluating annotations.
        execute(__future__.annotations.compiler_flag)
    if error := mistakes.missing_import(tree, FUNCTIONS):
        raise error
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
