"""What all the parts of a driver's job loop (job_loop.py) need to know about their job."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.host.config import Config
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec
from wc.replication.delta_archive import Archive

T = TypeVar("T")


class JobContext:
    """One job on one host. ``own`` is the host's replica, and ``store`` holds its results."""

    def __init__(
        self, spec: JobSpec, folder: JobFolder, replicas: ReplicaSet, config: Config
    ) -> None:
        self.spec, self.name, self.origins = spec, spec.name, spec.origins
        self.folder, self.archive = folder, Archive(folder.path)
        self.config, self.host = config, config.host
        self.replicas, self.own = replicas, replicas.by_name[config.host]
        self.store = self.own.job(spec.name)
        #: The origins that still have a replica, which a change of hosts or mode can take away.
        self.present = [origin for origin in spec.origins if origin in replicas.by_name]

    def ask_all(self, work: Callable[[ResultStore], T]) -> dict[str, T]:
        """Run ``work`` on the job's results on each available replica (see ReplicaSet.ask_all)."""
        return self.replicas.ask_all(lambda replica: work(replica.job(self.name)))
