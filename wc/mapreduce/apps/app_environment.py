"""Set up this process for an app: its working directory, imports and standard streams.

An app's output must be redirected wherever standard output is reserved for JSON results.
"""

from __future__ import annotations

import ast
import json
import os
import re
import shlex
import site
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import chdir, contextmanager, suppress
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from faultline_common.files.redaction import printable
from wc.errors import AppError
from wc.jobs.tasks import Workspace
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.neighbours import Neighbours, top_level

STDIN = 0
STDOUT = 1
STDERR = 2
#: A pip requirement that restricts the version, such as "requests[socks] >= 2".
VERSIONED_REQUIREMENT = re.compile(r"(?P<package>[\w.-]+)(\[.*\])? *[=!~<>].*")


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


def enter(source: AppSource, workspace: Workspace, *, lenient: bool) -> tuple[str, list[Path]]:
    """Enter an app's workspace, and return the app's `__file__` and the paths of its modules.

    Raises AppError if a file or package that the app needs is missing, or if an installed module
    hides one of the app's.
    """
    if not workspace.directory:
        return source.path, []

    _require_files(source, workspace)
    _add_packages(source, workspace)
    with suppress(OSError):  # Other machines may not have the user's directory.
        os.chdir(workspace.directory)

    app_file = source.path
    if workspace.is_copy:
        app_file = os.path.join(workspace.directory, os.path.basename(source.path))

    directories = [workspace.directory, os.path.dirname(app_file)]
    modules = {}
    for name, path in Neighbours(ast.parse(source.text), app_file, directories).modules.items():
        if not _is_hidden(name, path, workspace):
            modules[name] = path
        elif not lenient:
            original = Path(source.path).with_name(path.name) if workspace.is_copy else path
            raise AppError(
                f"{printable(source.path)} imports {name}, but would get the installed module of "
                f"that name instead of {printable(str(original))}. Rename your module."
            )

    sys.meta_path.insert(0, _Finder(modules))
    sys.path += directories  # for imports that do not appear in the source
    return app_file, list(modules.values())


def _is_hidden(name: str, path: Path, workspace: Workspace) -> bool:
    """Return True if `import name` cannot load the user's module at ``path``."""
    if name in sys.modules:
        loaded_file = getattr(sys.modules[name], "__file__", None) or "/"
        return not Path(loaded_file).resolve().is_relative_to(path.resolve())
    # Only the working directory takes precedence over the standard library, like `python -m`.
    return name in sys.stdlib_module_names and path.parent != Path(workspace.directory)


@contextmanager
def restored() -> Iterator[None]:
    """Undo the effects of ``enter`` at the end of the block."""
    path_before = sys.path.copy()
    modules_before = set(sys.modules)
    try:
        with chdir("."):
            yield
    finally:
        sys.path[:] = path_before
        _forget_app_modules(sys.modules.keys() - modules_before)


def _forget_app_modules(new_modules: Iterable[str]) -> None:
    """Remove the import hooks that ``enter`` has installed, and unload the apps' own modules.

    ``new_modules`` are the names of all the modules that were imported in the meantime.
    """
    app_packages: set[str] = set()
    for finder in sys.meta_path.copy():
        if isinstance(finder, _Finder):
            sys.meta_path.remove(finder)
            app_packages.update(finder.modules)

    for name in new_modules:
        if top_level(name) in app_packages:
            del sys.modules[name]


def _require_files(source: AppSource, workspace: Workspace) -> None:
    """Raise AppError if this machine cannot read all the files that the app uses."""
    app = printable(source.path)
    if workspace.is_copy and not os.access(workspace.directory, os.R_OK | os.X_OK):
        raise AppError(f"{app}: The copy of the app's files in {workspace.directory} is missing.")

    missing = [
        path for path in workspace.undeclared if workspace.is_copy or not os.access(path, os.R_OK)
    ]
    if not missing:
        return

    names = [*source.files, *(_name_to_declare(path, source) for path in missing)]
    problem = "its `files` does not list" if workspace.is_copy else "the worker cannot read"
    raise AppError(
        f"{app} refers to {printable(', '.join(missing))}, which {problem}. Keep the app's files "
        f"in its directory and declare them with `files = {json.dumps(names)}`, or use an absolute "
        "path that every worker can read. If you did not mean that file, move or rename it."
    )


def _name_to_declare(path: str, source: AppSource) -> str:
    """Return a file's entry for `files`. A file outside the app's directory must be moved there."""
    relative = os.path.relpath(path, os.path.dirname(source.path))
    return os.path.basename(relative) if relative.startswith("../") else relative


def _add_packages(source: AppSource, workspace: Workspace) -> None:
    """Make the app's pip packages importable. Raises AppError if they are not installed."""
    if os.path.isdir(workspace.packages):
        sys.path.insert(0, workspace.packages)
        site.addsitedir(workspace.packages)  # Process the .pth files.
    elif missing := missing_packages(source.pip):
        command = shlex.join([sys.executable, "-m", "pip", "install", *missing])
        raise AppError(
            f"{printable(source.path)} needs packages that are not installed: "
            f"{', '.join(missing)}. Run `{command}` on {os.uname().nodename}."
        )


def require_versions(source: AppSource, packages: str) -> None:
    """Raise AppError if faultline has imported another version of one of the app's ``packages``."""
    if not os.path.isdir(packages):
        return

    from importlib import metadata  # noqa: PLC0415 - slow to import

    for requirement in source.pip:
        match = VERSIONED_REQUIREMENT.fullmatch(requirement)
        if not match:  # The app accepts any version.
            continue
        package = match["package"]
        loaded_file = getattr(sys.modules.get(package.lower().replace("-", "_")), "__file__", None)
        if not loaded_file or loaded_file.startswith(packages):
            continue

        # The app's copy of the package comes first on sys.path, and faultline's comes next.
        distributions = metadata.distributions(name=package, path=list(dict.fromkeys(sys.path)))
        versions = [distribution.version for distribution in distributions]
        if len(versions) > 1 and versions[0] != versions[1]:
            raise AppError(
                f"{printable(source.path)} would run with {package} {versions[1]} instead of "
                f"{versions[0]}, because faultline itself uses that package. Put {package} in "
                "`pip` without a version to accept this one."
            )


def missing_packages(requirements: Iterable[str]) -> list[str]:
    """Return the requirements that are not installed, or are installed in the wrong version."""
    return [requirement for requirement in requirements if not _is_installed(requirement)]


def _is_installed(text: str, parents: tuple[str, ...] = ()) -> bool:
    """Return True if a requirement such as "requests[socks]>=2" is satisfied.

    The dependencies of its extras are checked recursively. ``parents`` are the dependencies that
    are already being checked, which are skipped to avoid cycles.
    """
    # These are slow to import, and hosts do not have `packaging`.
    from importlib import metadata  # noqa: PLC0415

    from packaging.requirements import Requirement  # noqa: PLC0415

    requirement = Requirement(text)
    try:
        distribution = metadata.distribution(requirement.name)
    except metadata.PackageNotFoundError:
        return False

    dependencies = set(distribution.requires or ()) - set(parents)
    for dependency in _needed_by_extras(dependencies, requirement.extras):
        if not _is_installed(dependency, (*parents, dependency)):
            return False

    return requirement.specifier.contains(distribution.version, prereleases=True)


def _needed_by_extras(dependencies: set[str], extras: set[str]) -> Iterator[str]:
    """Yield the dependencies that the extras need, such as `PySocks; extra == "socks"`."""
    from packaging.requirements import Requirement  # noqa: PLC0415

    for extra in extras:
        for dependency in dependencies:
            marker = Requirement(dependency).marker
            if marker is not None and marker.evaluate({"extra": extra}):
                yield dependency


@contextmanager
def redirected(descriptors: Sequence[int], *, to: int) -> Iterator[None]:
    """Temporarily redirect file descriptors to another one. New subprocesses inherit the change."""
    _flush()
    saved = {descriptor: os.dup(descriptor) for descriptor in descriptors}
    try:
        for descriptor in descriptors:
            os.dup2(to, descriptor)
        yield
    finally:
        _flush()
        for descriptor, copy in saved.items():
            os.dup2(copy, descriptor)
            os.close(copy)


@contextmanager
def discard_output() -> Iterator[None]:
    """Discard an app's output, and give it no input, so that it cannot wait at a hidden prompt."""
    with open(os.devnull, "r+") as null, redirected([STDIN, STDOUT, STDERR], to=null.fileno()):
        yield


def _flush() -> None:
    sys.stdout.flush()
    sys.stderr.flush()
