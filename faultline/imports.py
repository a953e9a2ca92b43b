"""Stop a user's files, such as wc.py or random.py, from shadowing the modules that we import.

`python -m` puts the working directory first on `sys.path`, and Fabric does the same with the
fabfile's directory. This module loads before that can be corrected, so it imports very little.
"""

import os
import sys
from importlib import import_module

from faultline import windows_advice

_ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
#: The start of a `python -P -c` program that uses this copy of faultline, installed or not.
PREAMBLE = (
    f"import importlib.machinery, sys, types; sys.path.insert(0, {_ROOT!r});"
    " import faultline.imports; sys.path[:] = faultline.imports.installed_first();"
)


def installed_first() -> list[str]:
    """Return `sys.path` with the directories that may contain a user's files moved to the end.

    These are the entries that precede the standard library, except those named in PYTHONPATH. They
    include a source checkout, because users also keep their files there.
    """
    standard_library = os.path.dirname(os.__file__)
    if standard_library not in sys.path:
        return list(sys.path)

    leading_entries = sys.path[: sys.path.index(standard_library)]
    user_directories = set(leading_entries) - _trusted_directories()

    installed = [entry for entry in sys.path if entry not in user_directories]
    demoted = [entry for entry in sys.path if entry in user_directories]
    return installed + demoted


def _trusted_directories() -> set[str]:
    """Return the directories that may stay ahead of the standard library."""
    python_path = os.getenv("PYTHONPATH", "").split(os.pathsep)
    directories = {os.path.abspath(entry) for entry in python_path if entry}

    is_source_checkout = os.path.exists(f"{_ROOT}/setup.py")
    if not is_source_checkout:
        directories.add(_ROOT)  # our dependencies are installed here too
    return directories


class InstalledFirst:
    """A context manager that applies `installed_first()`, and then restores the user's order."""

    def __enter__(self) -> None:
        self._original = sys.path[:]
        sys.path[:] = installed_first()

    def __exit__(self, *_: object) -> None:
        sys.path[:] = self._original


def load_packages(names: tuple[str, ...] = ("provision", "cgroups", "wc")) -> None:
    """Import our other top-level packages from beside this one, regardless of `sys.path`.

    Every subpackage that a program may import first calls this.

    Raises ImportError if a user's module has already taken one of the names, or on Windows.
    """
    windows_advice.refuse_import()
    sys.path.insert(0, _ROOT)
    try:
        modules = [import_module(name) for name in names]
    finally:
        sys.path.remove(_ROOT)

    for module in modules:
        if not _is_our_package(module):
            raise ImportError(
                f"faultline needs its own {module.__name__} package, but {module} is already"
                " imported. Rename that module, or move it into a package."
            )


def _is_our_package(module: object) -> bool:
    """Return True if a module is a package that lives next to faultline_common."""
    package_directories = getattr(module, "__path__", ())
    parents = [os.path.dirname(directory) for directory in package_directories]
    return any(os.path.isdir(f"{parent}/faultline_common") for parent in parents)
