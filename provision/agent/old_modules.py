"""The word count's modules that the agent imports, and their names in older versions.

The controller can send its own agent to a host, so the agent may be older or newer than the word
count. Hosts therefore keep the old names too (see provision/software/wheels.py).
"""

from importlib import import_module
from types import ModuleType

OLD_NAMES = {
    "wc.host.config": "wc.core.config",
    "wc.host.work_log": "wc.core.work_log",
    "wc.protocol.versions": "wc.core.versions",
    "wc.queries.host_status": "wc.cli.host_status",
}


def import_installed(name: str) -> ModuleType:
    """Import one of these modules from whichever version of the word count the host has."""
    try:
        return import_module(name)
    except ImportError:
        return import_module(OLD_NAMES[name])
