"""The list of open jobs, read from the first replica that answers, the own host's first."""

from __future__ import annotations

import logging
import time

from wc.backends.api import Unavailable
from wc.backends.replica_set import ReplicaSet
from wc.jobs.spec import JobSpec

log = logging.getLogger(__name__)

#: Seconds after which the list is read again.
JOBS_SECONDS = 0.25


class OpenJobs:
    """A cache of the open jobs, valid for JOBS_SECONDS."""

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self._jobs: list[JobSpec] = []
        self._until = 0.0
        self._no_answer = False

    def specs(self) -> list[JobSpec]:
        """Return the open jobs; none while no replica answers."""
        now = time.monotonic()
        if now >= self._until or not self._jobs:
            self._jobs = self._read()
            self._until = now + JOBS_SECONDS
        return self._jobs

    def refresh(self) -> None:
        """Have the next call of ``specs`` read the list again."""
        self._until = 0.0

    def _read(self) -> list[JobSpec]:
        # The own host's replica knows every job. Others are asked only if it is unreachable.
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
