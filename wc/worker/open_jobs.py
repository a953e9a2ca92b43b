"""Read the list of open jobs from the local replica, falling back to the other replicas."""

from __future__ import annotations

import logging
import time

from wc.backends.api import Unavailable
from wc.backends.replica_set import ReplicaSet
from wc.jobs.spec import JobSpec

log = logging.getLogger(__name__)

#: How long to cache the list.
JOBS_SECONDS = 0.25


class OpenJobs:
    """A cache of the open jobs, valid for JOBS_SECONDS."""

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self._jobs: list[JobSpec] = []
        self._until = 0.0
        self._no_answer = False

    def specs(self) -> list[JobSpec]:
        """Return the open jobs, or an empty list if no replica responds."""
        now = time.monotonic()
        if now >= self._until or not self._jobs:
            self._jobs = self._read()
            self._until = now + JOBS_SECONDS
        return self._jobs

    def refresh(self) -> None:
        """Invalidate the cache, so that the next call to ``specs`` reloads the list."""
        self._until = 0.0

    def _read(self) -> list[JobSpec]:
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
