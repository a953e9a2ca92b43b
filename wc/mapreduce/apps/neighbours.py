"""Find the user's modules and data files that an app refers to, by looking at its source."""

from __future__ import annotations

import ast
import glob
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

#: Functions that find nothing, rather than fail, if a directory is missing.
SEARCHES = frozenset(("glob", "iglob", "rglob", "walk"))
#: An app's strings are only treated as file names if it also uses one of these names.
FILE_ACCESS = SEARCHES | {"__file__", "open", "Path", "exists", "isfile"}


def modules(tree: ast.Module, app: str, directories: Sequence[str]) -> dict[str, Path]:
    """Return the modules and packages in ``directories`` that an app imports, even indirectly."""
    paths: dict[str, Path] = {}
    pending_trees = [tree]
    while pending_trees:
        nodes = ast.walk(pending_trees.pop())
        for name in _imported_names(nodes):
            if name in paths:
                continue
            if path := _find(name, app, directories):
                paths[name] = path
                pending_trees += _parse(path)
    return paths


def imported(node: ast.AST) -> list[str]:
    """Return the top-level names of the modules that a node imports, ignoring relative imports."""
    match node:
        case ast.Import(names=aliases):
            return [top_level(alias.name) for alias in aliases]
        case ast.ImportFrom(module=str(module), level=0):
            return [top_level(module)]
    return []


def top_level(module: str) -> str:
    """Return the first part of a dotted module name."""
    return module.partition(".")[0]


def _imported_names(nodes: Iterable[ast.AST]) -> set[str]:
    names: set[str] = set()
    for node in nodes:
        names.update(imported(node))
    return names


def mentioned(
    tree: ast.Module, app: str, directories: Sequence[str], arguments: Iterable[str] = ()
) -> list[str]:
    """Return the paths of the modules and data files in ``directories`` that an app refers to.

    These files must be found before the job starts. An app might ignore a missing file, so a
    worker without the file would silently produce different output.
    """
    imports = modules(tree, app, directories)
    user_modules = [path for name, path in imports.items() if name not in sys.stdlib_module_names]
    data_files = _data_files(_all_nodes(tree, user_modules), directories, arguments)

    paths = [str(path) for path in user_modules] + data_files
    normalized_paths = {os.path.normpath(path) for path in paths}
    return sorted(normalized_paths - {app})


def _data_files(
    nodes: list[ast.AST], directories: Sequence[str], arguments: Iterable[str]
) -> list[str]:
    """Return the paths in ``directories`` that are named by an app's strings or arguments."""
    identifiers = _identifiers(nodes)
    accesses_files = bool(identifiers & FILE_ACCESS)
    if not accesses_files:
        return []

    app_searches = bool(identifiers & SEARCHES)
    strings = {_as_path(node) for node in nodes} | set(arguments)
    paths = []
    for string in strings:
        if _may_be_relative_path(string):
            paths += _existing_paths(string, directories, app_searches)
    return paths


def _identifiers(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the names of all the variables and attributes among the nodes."""
    identifiers = set()
    for node in nodes:
        if isinstance(node, ast.Name):
            identifiers.add(node.id)
        elif isinstance(node, ast.Attribute):
            identifiers.add(node.attr)
    return identifiers


def _may_be_relative_path(string: str) -> bool:
    """Return True if the string could name something inside a directory."""
    has_name = bool(string.strip("./"))
    leaves_directory = os.path.isabs(string) or ".." in string
    return has_name and not leaves_directory and "\0" not in string


def _existing_paths(name: str, directories: Sequence[str], app_searches: bool) -> list[str]:
    """Return the files in ``directories`` that have a relative name.

    If the app searches for files, the name can also be a glob, or the name of a directory.
    """
    is_glob = app_searches and "*." in name
    candidates = []
    for directory in directories:
        matches = glob.glob(name, root_dir=directory) if is_glob else [name]
        candidates += [f"{directory}/{match}" for match in matches]

    exists = os.path.exists if app_searches else os.path.isfile
    return [path for path in candidates if exists(path)]


def _as_path(node: ast.AST) -> str:
    """Return the literal part of a path, such as data/a.txt for `HERE / "data" / "a.txt"`."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.BinOp(op=ast.Div()):
            return os.path.join(_as_path(node.left), _as_path(node.right))
        case ast.Call(func=ast.Attribute(value=base, attr="join" | "joinpath" | "glob")):
            parts = [_as_path(argument) for argument in node.args]
            return os.path.join(_as_path(base), *parts)
    return ""


def _find(name: str, app: str, directories: Sequence[str]) -> Path | None:
    """Return the user's module that `import name` should load, if there is one."""
    if name == "wc":
        return None
    if name in sys.stdlib_module_names:
        # Only the working directory takes precedence over the standard library, like `python -m`.
        directories = directories[:1]
    return next(modules_named(name, app, directories), None)


def modules_named(name: str, app: str, directories: Iterable[str]) -> Iterator[Path]:
    """Yield the package or module with this name in each directory, except for the app itself."""
    for directory in directories:
        path = _module_in(directory, name)
        if path and os.path.realpath(path) != os.path.realpath(app):
            yield path


def _module_in(directory: str, name: str) -> Path | None:
    if os.path.isfile(f"{directory}/{name}/__init__.py"):
        return Path(directory, name)
    if os.path.isfile(f"{directory}/{name}.py"):
        return Path(directory, f"{name}.py")
    return None


def imported_by(tree: ast.Module, user_modules: Iterable[Path]) -> set[str]:
    """Return the top-level names that an app or its modules import."""
    return _imported_names(_all_nodes(tree, user_modules))


def _all_nodes(tree: ast.Module, user_modules: Iterable[Path]) -> list[ast.AST]:
    """Return every node in an app's syntax tree, and in those of its modules."""
    nodes = list(ast.walk(tree))
    for module in user_modules:
        for module_tree in _parse(module):
            nodes += ast.walk(module_tree)
    return nodes


def _parse(module: Path) -> Iterator[ast.Module]:
    """Parse a module, or every module in a package. Errors are left for the import to report."""
    files = module.rglob("*.py") if module.is_dir() else [module]
    for file in files:
        with suppress(OSError, SyntaxError, ValueError):
            yield ast.parse(file.read_bytes())
