"""Execute an app's source with its arguments, and check what it defines."""

from __future__ import annotations
import __future__

import ast
import sys
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from faultline_common.files.redaction import printable
from faultline_migrations import lenient_apps
from wc.errors import AppError
from wc.jobs.tasks import Workspace
from wc.mapreduce.apps import app_environment, neighbours
from wc.mapreduce.apps.app_arguments import ArgumentError, Overrides
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import FAILURES, FUNCTIONS, App, Function, Locations, describe
from wc.mapreduce.apps.return_checks import must_yield
from wc.mapreduce.formats.readers import READERS
from wc.mapreduce.ordered_encoding import forget_classes

DEFAULT_READER = "lines"


def load(
    source: AppSource,
    workspace: Workspace,
    arguments: Mapping[str, str],
    reader: str,
    *,
    lenient: bool = False,
) -> App:
    """Load an app in its workspace, with ``arguments`` overriding its defaults.

    ``lenient`` is described in wc/jobs/tasks.py. Raises AppError if the app or its arguments are
    invalid.
    """
    app_file, app_modules = app_environment.enter(source, workspace, lenient=lenient)
    locations = Locations(source.path, app_file, app_modules)
    forget_classes()

    try:
        module, overrides = _run(source, locations, arguments, lenient)
    except ArgumentError:
        raise
    except FAILURES as error:
        raise AppError(f"{locations.of(error)}: {describe(error)}") from error

    overrides.require_kept()
    functions = _find_functions(module, source.path)
    _keep_builtin_map(module)
    reader = _choose_reader(reader, module, source.path)
    if not lenient:
        app_environment.require_versions(source, workspace.packages)

    return App(
        locations=locations,
        reader=reader,
        functions=_wrap_functions(functions, source, locations, lenient),
        escapes=getattr(module, "escape", True) is not False,
        overrides=overrides,
    )


def _run(
    source: AppSource, locations: Locations, arguments: Mapping[str, str], lenient: bool
) -> tuple[ModuleType, Overrides]:
    """Execute an app's source and return it as a module. Exceptions from the app propagate."""
    user_modules = {path.stem for path in locations.modules}

    def execute(flags: int = 0) -> tuple[ModuleType, Overrides]:
        module = _new_module(locations.file)
        tree = ast.parse(source.text, source.path)
        overrides = Overrides(arguments, source.path, module, lenient=lenient)
        overrides.insert_into(tree)

        code = compile(tree, source.path, "exec", flags, dont_inherit=True)
        exec(code, vars(module))  # noqa: S102 - running the user's code is the point
        return module, overrides

    modules_before = set(sys.modules)
    try:
        return execute()
    except NameError:  # The name may be in an annotation, so retry without evaluating annotations.
        # The app's modules must run again too, because they may have imported its arguments.
        for name in sys.modules.keys() - modules_before:
            if neighbours.top_level(name) in user_modules:
                del sys.modules[name]
        return execute(__future__.annotations.compiler_flag)


def _new_module(file: str) -> ModuleType:
    """Create an empty module for the app in ``file``, and add it to sys.modules."""
    name = Path(file).stem
    module = ModuleType(f"app_{name}")  # The prefix avoids shadowing a real module.
    module.__file__ = file
    sys.modules[module.__name__] = module  # Dataclasses look up their module there.

    # If this process has loaded the app before, forget the earlier module.
    earlier_module = sys.modules.get(name)
    if getattr(earlier_module, "__file__", None) == file:
        del sys.modules[name]

    # A helper module may import the app. It must get this module, which has the --arg values.
    if _would_import(name, file):
        sys.modules[name] = module
    return module


def _would_import(name: str, file: str) -> bool:
    """Return True if `import name` would load ``file``."""
    if not name.isidentifier() or name in sys.modules:
        return False
    spec = find_spec(name)
    return spec is not None and spec.origin == file


def _find_functions(module: ModuleType, path: str) -> dict[str, Function]:
    """Return the app's functions by name. Raises AppError if it lacks map() or reduce()."""
    functions = {}
    for name in FUNCTIONS:
        function = getattr(module, name, None)
        if callable(function):
            functions[name] = function

    missing = [f"a {name}()" for name in ("map", "reduce") if name not in functions]
    if missing:
        raise AppError(f"{printable(path)} must define {' and '.join(missing)} function.")
    return functions


def _choose_reader(requested: str, module: ModuleType, path: str) -> str:
    """Return the reader that the user requested, or else the app's. May raise AppError."""
    reader = requested or getattr(module, "reader", DEFAULT_READER)
    if reader not in READERS:
        raise AppError(
            f"{printable(path)}: The reader must be one of {', '.join(READERS)}, got {reader!r}."
        )
    return reader


def _wrap_functions(
    functions: Mapping[str, Function], source: AppSource, locations: Locations, lenient: bool
) -> dict[str, Function]:
    """Wrap the app's functions, so that their results are checked."""
    wrapped = dict(functions)
    for name, function in functions.items():
        if function is sum:  # `combine = sum` is recognized later, so it must stay as it is.
            continue

        if lenient:
            wrapped[name] = lenient_apps.with_tuples(name, function, source.text)
        wrapped[name] = must_yield(name, wrapped[name], locations)
        if lenient and name != "map":
            wrapped[name] = lenient_apps.with_iterator(wrapped[name], source.path, source.text)
    return wrapped


def _keep_builtin_map(module: ModuleType) -> None:
    """Make `map(str, values)` work in an app, although its own map() hides the built-in."""
    app_map = module.map
    if not isinstance(app_map, FunctionType):
        return

    def either(*args: Any, **kwargs: Any) -> Any:
        # The built-in's first argument is a function, and a record's key never is.
        if args and callable(args[0]):
            return map(*args, **kwargs)
        return app_map(*args, **kwargs)

    either.__dict__ = app_map.__dict__  # Apps may store data in function attributes.
    vars(module)["map"] = either
