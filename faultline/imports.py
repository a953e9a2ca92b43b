"""Stop a user's files, such as wc.py or random.py, from shadowing the modules that we import.

`python -m` puts the working directory first on `sys.path`, and Fabric does the same with the
fabfile's directory. This module loads before that can be corrected, so it imports very little.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder

_ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_PACKAGES = ("faultline", "faultline_common", "wc", "provision", "cgroups")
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
    named = {os.path.abspath(one) for one in os.getenv("PYTHONPATH", "").split(os.pathsep) if one}
    if not os.path.exists(f"{_ROOT}/setup.py"):
        named.add(_ROOT)  # our dependencies are installed here too
    library = os.path.dirname(os.__file__)
    local = set(sys.path[: sys.path.index(library)]) - named if library in sys.path else set()
    return sorted(sys.path, key=lambda entry: entry in local)


class InstalledFirst:
    """A context manager that applies `installed_first()`, and then restores the user's order."""

    def __enter__(self) -> None:
        self._original = sys.path[:]
        sys.path[:] = installed_first()

    def __exit__(self, *_: object) -> None:
        sys.path[:] = self._original


class SiblingPackages:
    """An importer that makes our packages find each other, regardless of `sys.path`.

    Imports from other code are left alone. pytest loads our plugin in every project, including
    those that test a wc.py of their own.
    """

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        if name not in _PACKAGES:
            return None
        frame = sys._getframe(1)
        while frame.f_back and frame.f_globals.get("__name__", "").startswith("importlib"):
            frame = frame.f_back
        importer = getattr(frame.f_globals.get("__spec__"), "name", "")
        if importer.partition(".")[0] not in _PACKAGES:
            return None
        return PathFinder.find_spec(name, [_ROOT])
