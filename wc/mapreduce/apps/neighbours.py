"""Find the user's modules and data files that an app names, so that none is silently missing.

Waiting for the app to fail is not enough. An app that calls `os.path.exists("stop.txt")` carries on
without the file, and one that imports `utils` may get an installed package instead.
"""

from __future__ import annotations

import ast
import glob
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatch
from pathlib import Path

#: An app that uses one of these names may see only the part of a directory that was copied.
LISTINGS = {"glob", "iglob", "rglob", "walk", "listdir", "scandir", "iterdir"}
#: An app that uses one of these names may go on without a directory that is missing.
DIRECTORY_LOOKUPS = LISTINGS | {"exists", "isdir", "is_dir"}
#: The same, for a file.
LOOKUPS = DIRECTORY_LOOKUPS | {"isfile", "is_file", "FileNotFoundError", "OSError", "IOError"}
#: An app's strings are only treated as file names if it also uses one of these names.
FILE_ACCESS = LOOKUPS | {"open", "Path", "__file__"}
#: Recognizes a glob such as "*.txt" or "data/*".
PATTERN = re.compile(r"\*\.|\w/\*")


class Neighbours:
    """The modules and files in ``directories`` that an app refers to, even indirectly."""

    def __init__(self, tree: ast.Module, app: str, directories: Sequence[str]) -> None:
        self._app = app
        self._directories = directories
        #: The file or directory of each module, by name.
        self.modules: dict[str, Path] = {}
        self._strings: set[str] = set()
        self._identifiers: set[str] = set()
        self._scan(tree)

    def _scan(self, tree: ast.Module) -> None:
        for node in ast.walk(tree):
            match node:
                case ast.Import(names=aliases):
                    for alias in aliases:
                        self._add_module(top_level(alias.name))
                case ast.ImportFrom(module=str(module), level=0):
                    self._add_module(top_level(module))
                case ast.Constant(value=str(text)):
                    self._strings.add(text)
                case ast.Name(id=name) | ast.Attribute(attr=name):
                    self._identifiers.add(name)

    def _add_module(self, name: str) -> None:
        for directory in self._directories:
            package = Path(directory, name)
            path = package if os.path.isfile(package / "__init__.py") else Path(f"{package}.py")
            if name in self.modules or not os.path.exists(path) or _is_same(path, self._app):
                continue

            self.modules[name] = path
            for file in path.rglob("*.py") if path.is_dir() else [path]:
                with suppress(OSError, SyntaxError, ValueError):  # The import will report it.
                    self._scan(ast.parse(file.read_bytes()))

    def undeclared(
        self, copied: set[str], arguments: Iterable[str], inputs: Iterable[str]
    ) -> list[str]:
        """Return the paths that the app or its ``arguments`` name, apart from the ``copied`` ones.

        ``inputs`` are the job's globs. An app may name an input file just to recognize its records.
        """
        has_lookups = bool(self._identifiers & LOOKUPS)
        paths = set()
        if self._identifiers & FILE_ACCESS:
            # A string may be the last part of a path, as in `Path("data") / "stop.txt"`.
            directories = [*self._directories, *filter(os.path.isdir, copied)]
            for string in self._strings.union(arguments):
                matches = set(_files_named(string, directories))
                if has_lookups or matches.isdisjoint(copied):
                    paths |= matches

        if self._identifiers & LISTINGS:
            for directory in filter(os.path.isdir, paths & copied):
                paths.update(_contents(directory, copied))
        if not self._identifiers & DIRECTORY_LOOKUPS:
            paths = set(filter(os.path.isfile, paths))
        if not has_lookups:
            for pattern in inputs:
                paths = {path for path in paths if not fnmatch(path, os.path.abspath(pattern))}

        for name, path in self.modules.items():
            if name not in sys.stdlib_module_names:
                paths.add(str(path))
        return sorted(paths - copied - {self._app})


def top_level(module: str) -> str:
    """Return the first part of a dotted module name."""
    return module.partition(".")[0]


def _is_same(path: Path, app: str) -> bool:
    return os.path.realpath(path) == os.path.realpath(app)


def _contents(directory: str, copied: set[str]) -> Iterator[str]:
    """Yield the paths in a directory, and in those of its subdirectories that are ``copied``."""
    for name in set(os.listdir(directory)) - {"__pycache__"}:
        path = os.path.join(directory, name)
        yield path
        if path in copied and os.path.isdir(path):
            yield from _contents(path, copied)


def _files_named(string: str, directories: Iterable[str]) -> Iterator[str]:
    """Yield what a relative path, or a pattern such as "*.txt", names inside each directory."""
    if not string.strip("./") or os.path.isabs(string) or ".." in string or "\0" in string:
        return

    pattern = string if PATTERN.search(string) else glob.escape(string)
    for directory in directories:
        for match in glob.glob(pattern, root_dir=directory):
            yield os.path.normpath(os.path.join(directory, match))
