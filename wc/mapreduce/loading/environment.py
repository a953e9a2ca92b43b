"""Set up this process's working directory and imports for an app."""

from __future__ import annotations

import ast
import json
import os
import shlex
import site
import sys
from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager, suppress
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from wc.core.files.printable import printable
from wc.jobs.workspace import Workspace
from wc.mapreduce.errors import AppError
from wc.mapreduce.loading import neighbours, packages
from wc.mapreduce.loading.source import AppSource


@dataclass(frozen=True)
class _Finder:
    """Gives the modules that an app imports precedence over installed modules of the same name.

    Putting their directory first on sys.path would do the same for every unrelated file in it.
    """

    modules: Mapping[str, Path]

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self.modules:
            return None
        return PathFinder.find_spec(name, [str(self.modules[name].parent)])


def enter(source: AppSource, workspace: Workspace) -> tuple[str, list[Path]]:
    """Enter an app's workspace, and return the app's `__file__` and the paths of its modules.

    Raises AppError if a file or package that the app needs is missing.
    """
    if not workspace.directory:  # Jobs from older versions have no workspace.
        return source.path, []
    _require_files(source, workspace)
    _add_packages(source, workspace)
    file = source.path
    if workspace.is_copy:
        file = os.path.join(workspace.directory, os.path.basename(file))
    with suppress(OSError):  # Other machines may not have the user's directory.
        os.chdir(workspace.directory)
    directories = [workspace.directory, os.path.dirname(file)]
    modules = neighbours.modules(ast.parse(source.text), file, directories)
    sys.meta_path.insert(0, _Finder(modules))
    sys.path += directories  # for imports that do not appear in the source
    return file, list(modules.values())


@contextmanager
def restored() -> Iterator[None]:
    """Undo the effects of ``enter`` at the end of the block."""
    path, loaded = sys.path[:], set(sys.modules)
    try:
        with chdir("."):
            yield
    finally:
        sys.path[:] = path
        for finder in [finder for finder in sys.meta_path if isinstance(finder, _Finder)]:
            sys.meta_path.remove(finder)
            for name in sys.modules.keys() - loaded:
                if name.partition(".")[0] in finder.modules:
                    del sys.modules[name]


def _require_files(source: AppSource, workspace: Workspace) -> None:
    app = printable(source.path)
    if workspace.is_copy and not os.access(workspace.directory, os.R_OK | os.X_OK):
        raise AppError(f"{app}: The copy of the app's files in {workspace.directory} is missing.")
    if missing := [path for path in workspace.undeclared if not os.access(path, os.R_OK)]:
        names = [os.path.relpath(path, os.path.dirname(source.path)) for path in missing]
        names = [os.path.basename(name) if name.startswith("../") else name for name in names]
        raise AppError(
            f"{app} uses {printable(', '.join(missing))}, which the worker cannot read. Keep the "
            "app's files in its directory, and declare them in the app with "
            f"`files = {json.dumps(names)}`."
        )


def _add_packages(source: AppSource, workspace: Workspace) -> None:
    if os.path.isdir(workspace.packages):
        sys.path.insert(0, workspace.packages)
        site.addsitedir(workspace.packages)  # Process the .pth files.
    elif missing := packages.missing(source.pip):
        command = shlex.join([sys.executable, "-m", "pip", "install", *missing])
        raise AppError(
            f"{printable(source.path)} needs packages that are not installed: "
            f"{', '.join(missing)}. Run `{command}` on {os.uname().nodename}."
        )
