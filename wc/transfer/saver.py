"""Keep a host's saved results and its replica up to date with each other.

Every host that runs Redis saves each finished job, and restores any that its replica has lost
(saved_result.py). Drivers do this in a thread. In the `wait` and `raft` modes, only the first host
has a driver, so the other hosts run this module as their `repair` program.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
from collections.abc import Container, Hashable
from contextlib import suppress

from faultline_common.files import atomic_file
from wc import steady_clock
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.crdt.status import ReplicaJobStatus
from wc.errors import Unavailable
from wc.host import host_program
from wc.host.config import Config
from wc.jobs import tombstones
from wc.jobs.spec import JobSpec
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
        self._config = config
        self._replicas = replicas
        self._running = running
        self._local = replicas.all[0]
        self._results: dict[str, SavedResult] = {}
        self._stop = threading.Event()
        self._comparing_seconds = 0.0
        self._has_skipped_job = False  # in the latest round
        # Rounds are skipped while (replica version, files' change times) still has this value.
        self._settled_state: tuple[Hashable, int] | None = None

    @property
    def errors(self) -> list[str]:
        """Why results could not be saved or restored."""
        return [result.error for result in self._results.values() if result.error]

    def end(self) -> None:
        self._stop.set()

    def serve(self) -> None:
        """Run a round whenever the replica or the files have changed, until ``end`` is called."""
        deletion = JobDeletion(self._replicas)
        has_driver = self._config.host in self._config.origins

        while not self._stop.wait(self._pause_seconds()):
            try:
                if not has_driver:  # a driver would take care of deletions
                    deletion.run()
                self._round_if_changed()
                self._local.release_memory()
            except Unavailable:
                continue
            except Exception:
                log.exception("cannot compare the saved results with the replica")

    def _pause_seconds(self) -> float:
        """Return a pause that is long enough to keep comparing within CPU_FRACTION."""
        return max(ROUND_SECONDS, self._comparing_seconds / CPU_FRACTION)

    def _round_if_changed(self) -> None:
        state = (self._local.version(), self._folder_changed_at())
        if state == self._settled_state:
            return

        self.round(save=self._config.saves_results)
        has_more_to_do = self._has_skipped_job or self.errors
        self._settled_state = None if has_more_to_do else state

    def round(self, *, save: bool, job: str = "") -> None:
        """Restore the results that the replica has lost. If ``save`` is true, save new results too.

        ``job`` limits the round to one job. Raises Unavailable if the replica does not respond.
        """
        started = time.thread_time()
        specs = [spec for spec in self._specs(job) if not job or spec.name == job]
        self._results = {
            spec.name: self._results.get(spec.name) or SavedResult(self._replicas, spec)
            for spec in specs
        }
        self._has_skipped_job = False

        saving_seconds = 0.0
        for batch in slices(specs, BATCH_JOBS):
            statuses = self._local.statuses(batch)
            saving_started = time.thread_time()
            for spec in batch:
                self._restore_and_save(spec, statuses[spec.name], save=save)
            saving_seconds += time.thread_time() - saving_started

        # Another process may have saved this job, and not have synced the directory yet.
        if job and holdings.saved_path(self._config.jobs, job).exists():
            atomic_file.sync(self._config.jobs / holdings.FOLDER)

        # The pause before the next round depends only on the CPU time spent comparing.
        self._comparing_seconds = time.thread_time() - started - saving_seconds

    def _restore_and_save(self, spec: JobSpec, status: ReplicaJobStatus, *, save: bool) -> None:
        if spec.name in self._running or self._stop.is_set():
            self._has_skipped_job = True
            return

        result = self._results[spec.name]
        if result.restore(status):
            status = self._local.job(spec.name).status(spec.origins)
        if save:
            result.save(status)

    def _specs(self, job: str) -> list[JobSpec]:
        """Return the jobs that are registered or saved, and clean up leftover files.

        If ``job`` is given, the saved results of other jobs are not read.
        """
        jobs_folder = self._config.jobs
        registry = self._local.registry
        deleted = tombstones.read(jobs_folder).keys() | registry.deleted().keys()
        specs = {spec.name: spec for spec in registry.jobs()}

        for name, saved in saved_jobs(jobs_folder, only=job).items():
            if name in deleted:  # the job was deleted while it was being saved
                holdings.saved_path(jobs_folder, name).unlink(missing_ok=True)
            elif name not in specs:
                specs[name] = JobSpec.from_json(saved.spec)

        self._remove_abandoned_files()
        return [spec for name, spec in specs.items() if name not in deleted]

    def _remove_abandoned_files(self) -> None:
        jobs = self._config.jobs
        for path in (jobs / holdings.FOLDER).glob(f"*{PARTIAL}"):
            with suppress(FileNotFoundError):
                written_at = steady_clock.from_file_time(jobs, path.stat().st_mtime)
                if steady_clock.now(jobs) - written_at > ABANDONED_SECONDS:
                    path.unlink()

    def _folder_changed_at(self) -> int:
        """Return a value that changes whenever a saved result is added, removed or modified."""
        with suppress(OSError), os.scandir(self._config.jobs / holdings.FOLDER) as entries:
            return sum(entry.stat().st_ctime_ns for entry in entries)
        return 0


def main(argv: list[str] | None = None) -> int:
    def create(config: Config) -> Saver:
        return Saver(config, ReplicaSet(config, "driver"))

    return host_program.run_daemon("wc.transfer.saver", __doc__, create, argv)


if __name__ == "__main__":
    sys.exit(main())
