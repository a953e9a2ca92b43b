"""The worker daemon, which claims splits, counts them and commits the counts to every replica.

The worker is stateless, so it can safely be killed at any moment. It cycles through the open jobs
and processes one batch of splits from each (wc/worker/step.py). With ``--job``, it works on a
single job and exits with code 0 when no splits remain. Otherwise, it runs until it is stopped.

Workers are long-lived so that jobs start quickly, and serve the jobs in turn so that a large job
cannot starve a small one.
"""

from __future__ import annotations

import logging
import os
import time
from contextlib import suppress

from faultline_common import host_speed
from wc.backends.replica_set import ReplicaSet
from wc.counts import kernel
from wc.errors import Unavailable
from wc.host import pacing, worker_files
from wc.host.config import Config
from wc.jobs.spec import JobSpec
from wc.worker.crash_points import CrashPoints
from wc.worker.step import Stepper

log = logging.getLogger(__name__)

#: How long an idle worker waits for a wake-up before checking for work again.
IDLE_SECONDS = 1.0
#: The minimum wait when jobs are open but all splits are leased. A lease may expire at any time.
POLL_SECONDS = 0.1
#: How long to cache the list of open jobs.
JOBS_SECONDS = 0.25


class Worker:
    """A worker process. ``index`` is its zero-based number on the host."""

    def __init__(self, config: Config, index: int) -> None:
        self._place = f"{config.host}/worker-{index}"
        # The PID distinguishes a restarted worker from its predecessor.
        self.name = f"{self._place}:{os.getpid()}"
        self.stopping = False
        self._config = config
        self.crash = CrashPoints(config.jobs.parent / "crash" / f"worker-{index}.json")

        self._replicas = ReplicaSet(config, "worker")
        self._replicas.watch(f"worker-{index}")
        worker_files.write(config.jobs, f"worker-{index}", os.getpid())
        self._stepper = Stepper(
            config, self.name, self._replicas, self.crash, lambda: self.stopping
        )

        self._jobs: list[JobSpec] = []
        self._jobs_expire_at = 0.0  # monotonic seconds
        self._is_cut_off = False  # no replica responded when we last asked for the jobs
        self._has_memory_to_release = False
        self._last_wake = b"0"  # the ID of the latest wake-up message

    def run(self, job: str | None = None) -> None:
        """Process splits until asked to stop.

        If ``job`` is given, return as soon as that job has no splits left.
        """
        while not self.stopping:
            jobs = self._jobs_to_serve(only=job)
            begun = time.monotonic()
            if self._step_each(jobs):
                self._has_memory_to_release = True
                continue

            # There was nothing to do.
            poll_seconds = time.monotonic() - begun
            pause = self._poll_pause(poll_seconds) if jobs else IDLE_SECONDS
            self._stepper.wait()  # for the last batch to be committed
            if job is not None and all(self._is_settled(spec) for spec in jobs):
                break
            self._rest(jobs, pause)
        self._stepper.wait()

    def _jobs_to_serve(self, only: str | None) -> list[JobSpec]:
        """Return the open jobs that this worker accepts, or only the one with the given name."""
        jobs = self._open_jobs()
        if only is not None:
            jobs = [spec for spec in jobs if spec.name == only]
        return [spec for spec in jobs if self.accepts_job(spec)]

    def _step_each(self, jobs: list[JobSpec]) -> bool:
        """Process one batch from every job. Return True if any of them had work to do."""
        had_work = [self._stepper.step(spec) for spec in jobs]
        return any(had_work)

    def _rest(self, jobs: list[JobSpec], seconds: float) -> None:
        """Free unused memory, and wait up to ``seconds`` for more work."""
        if any(spec.stream for spec in jobs):
            # Streams wake the workers too often to free memory or reread the jobs every time.
            self._wait_for_wakeup(seconds)
            return

        if self._has_memory_to_release:
            self._has_memory_to_release = False
            kernel.release_memory()
        self._wait_for_wakeup(seconds)
        self._jobs_expire_at = 0.0  # reread the jobs, because the wake-up may be for a new job

    def _poll_pause(self, poll_seconds: float) -> float:
        """Return how long to wait after a poll that took ``poll_seconds`` and found no splits."""
        workers = self._config.current_workers_per_host() * len(self._replicas.all)
        return max(host_speed.scaled(POLL_SECONDS), pacing.pause(poll_seconds, workers))

    def accepts_job(self, spec: JobSpec) -> bool:
        """Return True if this worker is allowed to process the job.

        A job can be restricted to specific workers. If any of them is on an unreachable host, the
        restriction is ignored so that the job can still finish.
        """
        if not spec.workers or self._place in spec.workers:
            return True

        chosen_hosts = {worker.partition("/")[0] for worker in spec.workers}
        chosen = (replica for replica in self._replicas.all if replica.name in chosen_hosts)
        return not all(replica.available() for replica in chosen)

    def close(self) -> None:
        self._stepper.close()
        self._replicas.close()

    def _open_jobs(self) -> list[JobSpec]:
        """Return the open jobs, or an empty list if no replica responds."""
        now = time.monotonic()
        if now >= self._jobs_expire_at or not self._jobs:
            self._jobs = self._read_open_jobs()
            self._jobs_expire_at = now + JOBS_SECONDS
        return self._jobs

    def _read_open_jobs(self) -> list[JobSpec]:
        # The local replica comes first and has every job. The rest are only a fallback.
        for replica in self._replicas.available():
            try:
                jobs = replica.registry.open_jobs()
            except Unavailable as error:
                log.warning("%s", error)
                continue
            if self._is_cut_off:
                log.info("%s is responding again", replica.name)
            self._is_cut_off = False
            return jobs

        if not self._is_cut_off:
            log.warning("no replica is responding, waiting for one to come back")
        self._is_cut_off = True
        return []

    def _is_settled(self, spec: JobSpec) -> bool:
        for replica in self._replicas.available():
            with suppress(Unavailable):
                return replica.job(spec.name).status(spec.origins).settled
        return False

    def _wait_for_wakeup(self, seconds: float) -> None:
        """Wait up to ``seconds`` for a driver to announce new splits on the local replica."""
        local_replica = self._replicas.all[0]
        if local_replica.available():
            try:
                self._last_wake = local_replica.registry.wait(seconds, self._last_wake)
                return
            except Unavailable as error:
                log.warning("%s", error)
        time.sleep(seconds)
