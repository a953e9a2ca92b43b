"""Break a cluster on purpose and check that it stays correct.

This package runs on the controller. Use `Cluster` to run jobs and inject faults, and `History` to
record and check client operations. A command that fails raises `Error`. For example::

    cluster = faultline.Cluster("inventory.toml")
    with cluster.partition(isolate="h3"):
        cluster.start_job(input="/data/**/*.txt")
    cluster.verify()
"""

# pytest imports this package in every project, so importing it must not affect other imports.
from importlib import import_module

from faultline import windows_advice
from faultline.imports import InstalledFirst

TYPE_CHECKING = False  # `typing` imports many modules, which a user's files could shadow
if TYPE_CHECKING:
    from faultline.api import Cluster
    from faultline.cluster.commands.command import Error
    from faultline.history.modeling.checked_results import UNANSWERED, checks_result
    from faultline.history.recording import History

__all__ = ["UNANSWERED", "Cluster", "Error", "History", "checks_result"]
#: The module that defines each public name.
_MODULES = {
    "Cluster": "faultline.api",
    "Error": "faultline.cluster.commands.command",
    "History": "faultline.history.recording",
    "UNANSWERED": "faultline.history.modeling.checked_results",
    "checks_result": "faultline.history.modeling.checked_results",
}


def __getattr__(name: str) -> object:
    """Import public names lazily, to keep `import faultline` fast."""
    if name == "program":  # imported by every fabfile, whose directory is first on sys.path
        windows_advice.refuse_command()
        with InstalledFirst():
            return import_module("faultline.program")

    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    value = getattr(import_module(_MODULES[name]), name)
    globals()[name] = value  # later lookups then bypass this function
    return value
