"""Keep a host's saved results and its replica up to date with each other.

Every host that runs Redis saves each finished job, and restores any that its replica has lost
(saved_result.py). Drivers do this in a thread. In the `wait` and `raft` modes, only the first host
has a driver, so the other hosts run this module as their `repair` program.
"""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections.abc import Container
from contextlib import suppress
from typing import Any

from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.errors import Unavailable
from wc.host import host_program
from wc.host.config import Config
from wc.jobs import tombstones
from wc.jobs.spec import JobSpec, SpecError
from wc.protocol import holdings
from wc.replication.job_deletion import JobDeletion
from wc.transfer.saved_result import PARTIAL, SavedResult, saved_jobs

log = logging.getLogger(__name__)

#: The interval between rounds, in seconds.
ROUND_SECONDS = 1.0
#: The fraction of CPU time to spend on comparing jobs, which gets slower as they accumulate.
CPU_FRACTION = 0.02
#: A partial file that has not been written to for this many seconds was left behind by a crash.
ABANDONED_SECONDS = 600.0


class Saver:
    """Saves and restores the results of all jobs, except those that are in ``running``."""

    def __init__(self, config: Config, replicas: ReplicaSet, running: Container[str] = ()) -> None:
        self._config, self._replicas, self._running = config, replicas, running
        self._own = replicas.all[0]
        self._results: dict[str, SavedResult] = {}
        self._stop = threading.Event()
        self._compared_seconds = 0.0
        self._is_waiting = False  # the latest round left a job for later

    @property
    def errors(self) -> list[str]:
        """Why results could not be saved or restored."""
        return [result.error for result in self._results.values() if result.error]

    def end(self) -> None:
        self._stop.set()

    def serve(self) -> None:
        """Run a round whenever the replica or the files have changed, until ``end`` is called."""
        seen: tuple[Any, ...] | None = None
        deletion = JobDeletion(self._replicas)
        while not self._stop.wait(max(ROUND_SECONDS, self._compared_seconds / CPU_FRACTION)):
            try:
                if self._config.host not in self._config.origins:  # otherwise, the driver does it
                    deletion.run()
                if (marker := (*self._own.version(), self._folder_marker())) != seen:
                    self.round(save=self._config.saves_results)
                    seen = None if self._is_waiting or self.errors else marker
            except Unavailable:
                continue
            except Exception:
                log.exception("cannot compare the saved results with the replica")

    def round(self, *, save: bool, job: str = "") -> None:
        """Restore what the replica has lost and, if ``save`` is true, save what it has finished.

        ``job`` limits the round to one job. Raises Unavailable if the replica does not respond.
        """
        begun, worked = time.thread_time(), 0.0
        specs = [spec for spec in self._specs(job) if job in ("", spec.name)]
        self._results = {
            spec.name: self._results.get(spec.name) or SavedResult(self._replicas, spec)
            for spec in specs
        }
        self._is_waiting = False
        for batch in slices(specs, BATCH_JOBS):
            statuses = self._own.statuses(batch)
            worked -= time.thread_time()
            for spec in batch:
                result, status = self._results[spec.name], statuses[spec.name]
                if spec.name in self._running or self._stop.is_set():
                    self._is_waiting = True
                    continue
                if result.restore(status):
                    status = self._own.job(spec.name).status(spec.origins)
                if save:
                    result.save(status)
            worked += time.thread_time()
        self._compared_seconds = time.thread_time() - begun - worked

    def _specs(self, job: str) -> list[JobSpec]:
        """Return the jobs that are registered or saved, and remove the files of any others."""
        jobs, registry = self._config.jobs, self._own.registry
        deleted = tombstones.read(jobs).keys() | registry.deleted().keys()
        specs = {spec.name: spec for spec in registry.jobs()}
        for name, saved in saved_jobs(jobs, only=job).items():
            if name in deleted:  # it was being saved while it was deleted
                holdings.saved_path(jobs, name).unlink(missing_ok=True)
            elif name not in specs:
                with suppress(SpecError):  # it needs a newer version
                    specs[name] = JobSpec.from_json(saved.spec)
        for path in (jobs / holdings.FOLDER).glob(f"*{PARTIAL}"):
            with suppress(FileNotFoundError):
                if time.time() - path.stat().st_mtime > ABANDONED_SECONDS:
                    path.unlink()
        return [spec for name, spec in specs.items() if name not in deleted]

    def _folder_marker(self) -> int:
        with suppress(OSError):
            return (self._config.jobs / holdings.FOLDER).stat().st_mtime_ns
        return 0


def main(argv: list[str] | None = None) -> int:
    def create(config: Config) -> Saver:
        return Saver(config, ReplicaSet(config, "driver"))

    return host_program.run_daemon("wc.transfer.saver", __doc__, create, argv)


if __name__ == "__main__":
    sys.exit(main())
