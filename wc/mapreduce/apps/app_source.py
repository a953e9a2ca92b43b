"""Read an app's source, and the files and packages that it declares, without running it.

    files = ["helper.py", "data/"]
    pip = ["snowballstemmer>=2"]

The lists must be literals, because the app may not be able to run until they have been dealt with.
"""

from __future__ import annotations

import ast
import filecmp
import os
import re
import symtable
import sys
import tokenize
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from faultline_common.files import archive
from faultline_common.files.redaction import printable
from faultline_common.files.user_paths import absolute
from faultline_common.requirements import REQUIREMENT
from wc.errors import AppError, CannotRunJob
from wc.jobs.tasks import Workspace
from wc.mapreduce.apps.neighbours import Neighbours


@dataclass(frozen=True)
class AppSource:
    """An app's absolute path and its source code."""

    path: str
    text: str

    @classmethod
    def read(cls, path: str) -> AppSource:
        """Read an app. Raises CannotRunJob if it is unreadable, or AppError if it is invalid."""
        try:
            with tokenize.open(path) as file:
                source = cls(absolute(path), file.read())
        except OSError as error:
            raise CannotRunJob(f"Cannot read --app {path}: {error.strerror}.") from None
        except (SyntaxError, UnicodeDecodeError) as error:
            raise CannotRunJob(
                f"Cannot decode --app {path}: {error}. Save the file as UTF-8."
            ) from None

        # Reading these properties validates them, so that a mistake is reported right away.
        _ = source.files, source.pip
        return source

    @cached_property
    def files(self) -> tuple[str, ...]:
        """The declared files and directories, relative to the app."""
        return self._declared("files", '["helper.py", "data/"]', self._check_files)

    @cached_property
    def pip(self) -> tuple[str, ...]:
        """The declared pip requirements."""
        return self._declared("pip", '["requests", "numpy>=2"]', _check_requirements)

    def archive(self) -> bytes:
        """Pack the app and its declared files. Raises AppError if a file cannot be packed."""
        app = Path(self.path)
        try:
            return archive.pack([*self.files, app.name], app.parent, "app")
        except (archive.ArchiveError, OSError) as error:
            raise AppError(f"Cannot copy the files of {printable(self.path)}. {error}") from None

    def workspace(self, arguments: Mapping[str, str], inputs: Sequence[str] = ()) -> Workspace:
        """Describe where the app will find its modules and data files.

        An app that declares `files` runs in a copy of those files, even on a local engine. The
        caller must make the copy, and set the workspace's directory. Any other app runs in the
        current directory. ``inputs`` are the job's globs.

        Raises CannotRunJob if a relative path in ``arguments`` would refer to the wrong file.
        """
        working_directory = os.getcwd()
        app_directory = Path(self.path).parent
        if not self.files:
            neighbours = Neighbours(self._tree, self.path, [working_directory, str(app_directory)])
            undeclared = neighbours.undeclared(set(), arguments.values(), inputs)
            return Workspace(working_directory, undeclared=tuple(undeclared))

        self._require_unambiguous(arguments, working_directory)
        copied = set()
        for path in archive.members(self.files, app_directory, "app"):
            copied.add(str(path))
            copied.update(str(parent) for parent in path.parents if app_directory in parent.parents)

        neighbours = Neighbours(self._tree, self.path, [str(app_directory)])
        undeclared = neighbours.undeclared(copied, arguments.values(), inputs)
        for value in arguments.values():
            is_relative_path = os.path.isfile(value) and not os.path.isabs(value)
            if is_relative_path and os.path.normpath(app_directory / value) not in copied:
                undeclared.append(absolute(value))
        return Workspace(is_copy=True, undeclared=tuple(dict.fromkeys(undeclared)))

    def _require_unambiguous(self, arguments: Mapping[str, str], working_directory: str) -> None:
        """Raise CannotRunJob if an argument names one file here, and another beside the app."""
        for name, value in arguments.items():
            here = os.path.join(working_directory, value)
            beside_app = os.path.join(os.path.dirname(self.path), value)
            both_exist = os.path.isfile(here) and os.path.isfile(beside_app)
            if both_exist and not filecmp.cmp(here, beside_app, shallow=False):
                raise CannotRunJob(
                    f"--arg {name}={value} could mean {here} or {beside_app}. Use an absolute "
                    "path, or run the command in the app's directory."
                )

    @cached_property
    def _tree(self) -> ast.Module:
        """The app's syntax tree. Raises AppError if the app cannot be compiled."""
        try:
            compile(self.text, self.path, "exec", dont_inherit=True)  # stricter than the parser
        except (SyntaxError, ValueError) as error:
            line = getattr(error, "lineno", None) or 1
            raise AppError(
                f"{printable(self.path)}, line {line}: {type(error).__name__}: {error}"
            ) from None
        return ast.parse(self.text)

    def _declared(
        self, name: str, example: str, check: Callable[[tuple[str, ...]], None]
    ) -> tuple[str, ...]:
        """Return the list that the app declares as ``name``. Raises AppError if it is invalid.

        ``check`` must raise ValueError or OSError if there is a problem with the list's items.
        """
        node = _assigned(self._tree, name)
        if node is None:
            return ()

        try:
            strings = _literal_strings(node)
            if strings is None:
                raise ValueError(f"`{name}` must be a literal list of strings, such as {example}.")
            check(strings)
        except (ValueError, OSError) as error:
            if self._is_ordinary_variable(name):
                return ()
            raise AppError(f"{printable(self.path)}, line {node.lineno}: {error}") from None
        return strings

    def _is_ordinary_variable(self, name: str) -> bool:
        """Return True if the app reads a variable such as `files` in its own code.

        The app then has its own use for the name, and may not have meant to declare anything.
        """
        module_scope = symtable.symtable(self.text, self.path, "exec")
        return _reads_global(module_scope, name)

    def _check_files(self, names: tuple[str, ...]) -> None:
        """Raise ValueError or OSError if the declared files cannot be copied or imported."""
        if any("*" in name for name in names):
            raise ValueError("`files` does not support wildcards. List the directory instead.")

        app = Path(self.path)
        reserved_names = {"wc", *sys.stdlib_module_names}
        for path in archive.members(names, app.parent, "app"):
            # Skip the contents of listed directories, which cannot hide a module.
            is_listed = path.name in names
            if not is_listed or path == app:
                continue

            # For example, a file named json.py would hide Python's json module.
            if path.suffix == ".py" and path.stem in reserved_names:
                raise ValueError(
                    f"{path.name} has the same name as a module in Python or faultline. Rename it."
                )


def _check_requirements(requirements: tuple[str, ...]) -> None:
    for requirement in requirements:
        if not re.fullmatch(REQUIREMENT, requirement):
            raise ValueError(
                f"{requirement!r} is not a valid item for `pip`. Use a package name with an "
                'optional version, such as "numpy>=2".'
            )


def _assigned(tree: ast.Module, name: str) -> ast.expr | None:
    """Return the last expression that is assigned to ``name`` at the top level."""
    for statement in reversed(tree.body):
        match statement:
            case ast.Assign(targets=[ast.Name(target)]) if target == name:
                return statement.value
            case ast.AnnAssign(target=ast.Name(target)) if target == name:
                return statement.value
    return None


def _literal_strings(node: ast.expr) -> tuple[str, ...] | None:
    """Evaluate a literal list of strings. Returns None for any other expression."""
    if not isinstance(node, ast.List | ast.Tuple):
        return None

    strings = []
    for element in node.elts:
        if not isinstance(element, ast.Constant) or not isinstance(element.value, str):
            return None
        strings.append(element.value)
    return tuple(strings)


def _reads_global(scope: symtable.SymbolTable, name: str) -> bool:
    """Return True if any code in ``scope`` reads the global variable ``name``."""
    if name in scope.get_identifiers():
        symbol = scope.lookup(name)
        if symbol.is_global() and symbol.is_referenced():
            return True
    return any(_reads_global(child, name) for child in scope.get_children())
