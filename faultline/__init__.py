"""Break a cluster on purpose and check that it stays correct.

This package runs on the controller. Use `Cluster` to run jobs and inject faults, and `History` to
record and check client operations. A command that fails raises `Error`. For example::

    cluster = faultline.Cluster("inventory.toml")
    with cluster.partition(isolate="h3"):
        cluster.start_job(input="/data/**/*.txt")
    cluster.verify()
"""

import sys
from importlib import import_module

from faultline.imports import InstalledFirst, SiblingPackages
from faultline.moved import MovedModules

TYPE_CHECKING = False  # `typing` imports many modules, which a user's files could shadow
if TYPE_CHECKING:
    from faultline.api import Cluster
    from faultline.history.recording import History
    from faultline.tasks.command import Error

__all__ = ["Cluster", "Error", "History"]
_MODULES = {
    "Cluster": "faultline.api",
    "Error": "faultline.tasks.command",
    "History": "faultline.history.recording",
}
sys.meta_path.insert(0, SiblingPackages())
sys.meta_path.append(MovedModules())  # last, so that it only handles modules that were not found


def __getattr__(name: str) -> object:
    """Import public names lazily, to keep `import faultline` fast."""
    if name == "program":  # imported by every fabfile, whose directory is first on sys.path
        with InstalledFirst():
            return import_module("faultline.program")
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_MODULES[name]), name)
    return value
