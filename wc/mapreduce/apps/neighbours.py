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
    found: dict[str, Path] = {}
    trees = [tree]
    while trees:
        for name in {name for node in ast.walk(trees.pop()) for name in imported(node)}:
            if name not in found and (path := _find(name, app, directories)):
                found[name] = path
                trees += _parse(path)
    return found


def imported(node: ast.AST) -> list[str]:
    """Return the top-level names of the modules that a node imports."""
    if isinstance(node, ast.Import):
        return [alias.name.partition(".")[0] for alias in node.names]
    if isinstance(node, ast.ImportFrom) and node.module and not node.level:
        return [node.module.partition(".")[0]]
    return []


def mentioned(
    tree: ast.Module, app: str, directories: Sequence[str], arguments: Iterable[str] = ()
) -> list[str]:
    """Return the paths in ``directories`` that an app imports, or names in a string or argument.

    An app might check whether a file exists and carry on without it. Unless we look for the file in
    advance, a worker that lacks it would silently produce different output.
    """
    imports = modules(tree, app, directories)
    own = [path for name, path in imports.items() if name not in sys.stdlib_module_names]
    nodes = _nodes(tree, own)
    names = {getattr(node, "id", None) or getattr(node, "attr", None) for node in nodes}
    paths = set(map(str, own))
    if names & FILE_ACCESS:
        exists = os.path.exists if names & SEARCHES else os.path.isfile
        for string in {*arguments, *map(_as_path, nodes)}:
            if not string.strip("./") or os.path.isabs(string) or ".." in string or "\0" in string:
                continue
            is_glob = "*." in string and names & SEARCHES
            for directory in directories:
                matches = glob.glob(string, root_dir=directory) if is_glob else [string]
                paths.update(filter(exists, (f"{directory}/{name}" for name in matches)))
    return sorted(set(map(os.path.normpath, paths)) - {app})


def _as_path(node: ast.AST) -> str:
    """Return the literal part of a path, such as data/a.txt for `HERE / "data" / "a.txt"`."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.BinOp(left, ast.Div(), right):
            return os.path.join(_as_path(left), _as_path(right))
        case ast.Call(ast.Attribute(base, "join" | "joinpath" | "glob"), parts):
            return os.path.join(_as_path(base), *map(_as_path, parts))
    return ""


def _find(name: str, app: str, directories: Sequence[str]) -> Path | None:
    if name == "wc":
        return None
    # Only the working directory takes precedence over the standard library, as with `python -m`.
    for directory in directories[:1] if name in sys.stdlib_module_names else directories:
        path = module_in(directory, name)
        if path and os.path.realpath(path) != os.path.realpath(app):
            return path
    return None


def module_in(directory: str, name: str) -> Path | None:
    """Return the package or module with this name in a directory, if there is one."""
    if os.path.isfile(f"{directory}/{name}/__init__.py"):
        return Path(directory, name)
    return Path(directory, f"{name}.py") if os.path.isfile(f"{directory}/{name}.py") else None


def imported_by(tree: ast.Module, own: Iterable[Path]) -> set[str]:
    """Return the top-level names that an app or its ``own`` modules import."""
    return {name for node in _nodes(tree, own) for name in imported(node)}


def _nodes(tree: ast.Module, own: Iterable[Path]) -> list[ast.AST]:
    trees = [tree, *(parsed for path in own for parsed in _parse(path))]
    return [node for parsed in trees for node in ast.walk(parsed)]


def _parse(module: Path) -> Iterator[ast.Module]:
    """Parse a module, or every module in a package. Errors are left for the import to report."""
    for path in module.rglob("*.py") if module.is_dir() else [module]:
        with suppress(OSError, SyntaxError, ValueError):
            yield ast.parse(path.read_bytes())
