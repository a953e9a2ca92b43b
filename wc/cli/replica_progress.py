"""Read a job's progress from the local replica when the driver is not reporting it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from wc.backends.api import Unavailable
from wc.backends.modes import own_replica
from wc.core.config import Config
from wc.jobs.folder import JobFolder
from wc.replication.progress import ProgressReader


def poller(config: Config, folder: JobFolder) -> Callable[[], dict[str, Any]]:
    """Return a function that reads the job's progress (wc/replication/progress.py).

    If the replica does not respond, the function reports the error and the phase "unreachable".
    """
    store = own_replica(config).job(folder.name)
    progress = ProgressReader(config.host, folder.manifest())

    def poll() -> dict[str, Any]:
        try:
            return progress.read(store)
        except Unavailable as error:
            return progress.size | {"phase": "unreachable", "error": str(error)}

    return poll
