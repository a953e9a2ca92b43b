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
        self._jobs: list[JobSpec] = []
        self._jobs_expire_at = 0.0  # monotonic seconds
        self._no_answer = False
        self._stepper = Stepper(
            config, self.name, self._replicas, self.crash, lambda: self.stopping
        )
        self._last_wake = b"0"

    def run(self, job: str | None = None) -> None:
        """Process splits until asked to stop.

        If ``job`` is given, return as soon as that job has no splits left.
        """
        has_counted = False
        while not self.stopping:
            jobs = [spec for spec in self._open_jobs() if job in (None, spec.name)]
            jobs = [spec for spec in jobs if self.accepts_job(spec)]
            begun = time.monotonic()
            progress = [self._stepper.step(spec) for spec in jobs]  # one batch per job
            if any(progress):
                has_counted = True
                continue
            pause = self._poll_pause(time.monotonic() - begun) if jobs else IDLE_SECONDS
            self._stepper.wait()
            if job is not None and (not jobs or self._settled(jobs[0])):
                break
            if has_counted and not any(spec.stream for spec in jobs):
                has_counted = False
                kernel.release_memory()
            self._idle(pause)
            if not any(spec.stream for spec in jobs):  # streams wake workers too often for this
                self._jobs_expire_at = 0.0
        self._stepper.wait()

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
        hosts = {worker.partition("/")[0] for worker in spec.workers}
        return any(r.name in hosts and not r.available() for r in self._replicas.all)

    def close(self) -> None:
        self._stepper.close()
        self._replicas.close()

    def _open_jobs(self) -> list[JobSpec]:
        """Return the open jobs, or an empty list if no replica responds."""
        now = time.monotonic()
        if now >= self._jobs_expire_at or not self._jobs:
            self._jobs, self._jobs_expire_at = self._read_open_jobs(), now + JOBS_SECONDS
        return self._jobs

    def _read_open_jobs(self) -> list[JobSpec]:
        # The local replica comes first and has every job. The rest are only a fallback.
        for replica in self._replicas.available():
            try:
                jobs = replica.registry.open_jobs()
            except Unavailable as error:
                log.warning("%s", error)
                continue
            if self._no_answer:
                log.info("%s is responding again", replica.name)
            self._no_answer = False
            return jobs
        if not self._no_answer:
            log.warning("no replica is responding, waiting for one to come back")
        self._no_answer = True
        return []

    def _settled(self, spec: JobSpec) -> bool:
        for replica in self._replicas.available():
            with suppress(Unavailable):
                return replica.job(spec.name).status(spec.origins).settled
        return False

    def _idle(self, seconds: float) -> None:
        own = self._replicas.all[0]
        if own.available():
            try:
                self._last_wake = own.registry.wait(seconds, self._last_wake)
                return
            except Unavailable as error:
                log.warning("%s", error)
        time.sleep(seconds)
