"""The worker: claims splits, counts their words, commits the counts to every replica.

It keeps no state of its own: everything is in Redis or in the input, so it may die between any two
instructions. It serves all open jobs in turn, a batch of splits each (wc/worker/step.py). With
``--job`` it works on one job, and exits 0 when every manifest is sealed and every dot is settled.
Otherwise it runs until it is asked to stop.
"""

from __future__ import annotations

import logging
import os
import time

from wc.backends.api import Unavailable
from wc.backends.replica_set import ReplicaSet
from wc.core import worker_files
from wc.core.config import Config
from wc.core.flow import pacing
from wc.jobs.spec import JobSpec
from wc.worker.crash_points import CrashPoints
from wc.worker.open_jobs import OpenJobs
from wc.worker.step import Stepper

log = logging.getLogger(__name__)

#: Seconds that an idle worker waits for a wake-up before it looks for work again.
IDLE_SECONDS = 1.0
#: The minimum while jobs are open but no split is free: a lease may expire at any moment.
POLL_SECONDS = 0.1


class Worker:
    """One worker process; ``index`` is its number on the host, from 0."""

    def __init__(self, config: Config, index: int) -> None:
        self._place = f"{config.host}/worker-{index}"
        # The process id tells a restarted worker from its predecessor.
        self.name = f"{self._place}:{os.getpid()}"
        self.stopping = False
        self._per_host = config.workers_per_host
        self.crash = CrashPoints(config.jobs.parent / "crash" / f"worker-{index}.json")
        self._replicas = ReplicaSet(config, "worker")
        self._replicas.watch(f"worker-{index}")
        worker_files.write(config.jobs, f"worker-{index}", os.getpid())
        self._jobs = OpenJobs(self._replicas)
        self._stepper = Stepper(
            config, self.name, self._replicas, self.crash, lambda: self.stopping
        )
        self._last_wake = b"0"

    def run(self, job: str | None = None) -> None:
        """Work until asked to stop; with ``job``, until that job is settled."""
        while not self.stopping:
            jobs = [spec for spec in self._jobs.specs() if job in (None, spec.name)]
            jobs = [spec for spec in jobs if self.accepts_job(spec)]
            begun = time.monotonic()
            progress = [self._stepper.step(spec) for spec in jobs]  # a batch of each
            if any(progress):
                continue
            workers = self._per_host * len(self._replicas.all)
            pause = max(POLL_SECONDS, pacing.pause(time.monotonic() - begun, workers))
            self._stepper.wait()
            if job is not None and (not jobs or self._settled(jobs[0])):
                break
            self._idle(pause if jobs else IDLE_SECONDS)
            if not any(spec.stream for spec in jobs):  # a stream wakes workers for every few files
                self._jobs.refresh()
        self._stepper.wait()

    def accepts_job(self, spec: JobSpec) -> bool:
        """Return True if this worker counts for the job.

        It does unless the job names other workers. It also replaces those while one of their hosts
        does not answer: otherwise nobody would finish the job.
        """
        if not spec.workers or self._place in spec.workers:
            return True
        hosts = {worker.partition("/")[0] for worker in spec.workers}
        return any(r.name in hosts and not r.available() for r in self._replicas.all)

    def close(self) -> None:
        self._stepper.close()
        self._replicas.close()

    def _settled(self, spec: JobSpec) -> bool:
        for replica in self._replicas.available():
            try:
                return replica.job(spec.name).status(spec.origins).settled
            except Unavailable:
                continue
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
