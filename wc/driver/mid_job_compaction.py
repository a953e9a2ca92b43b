"""The decision when a running job is compacted. The remaining deltas are folded after the job."""

from __future__ import annotations

import logging
import math
import sqlite3
import time

from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core.messages import plural
from wc.crdt.status import JobStatus, OriginStatus
from wc.jobs.spec import JobSpec
from wc.replication.bases.compaction import compact
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.next_base import BaseChanged, BaseTooLarge
from wc.replication.bases.shared_compaction import SharedCompaction

log = logging.getLogger(__name__)

#: All deltas together may take 1/MEMORY_PARTS of a Redis' memory. Bases and folds need the rest.
MEMORY_PARTS = 4
#: Maximum bytes of a stream's deltas before they are folded. A stream has no end, and every
#: checkpoint saves all its deltas, so they are folded sooner than those of other jobs.
STREAM_BYTES = 2 << 20
#: Seconds from one step to the next; the same after an error, or a stream's step without effect.
STEP_SECONDS, RETRY_SECONDS = 0.5, 5.0


class MidJobCompaction:
    """One driver's part in the compaction of a running job.

    An origin gets a new base whenever its deltas exceed ``max_bytes``, or less if the Redis has
    little memory. A base costs more the larger it is, so the deltas must also exceed its size.
    """

    def __init__(
        self, replicas: ReplicaSet, own: Replica, spec: JobSpec, archive: Archive, max_bytes: int
    ) -> None:
        self._replicas, self._own, self._spec, self._archive = replicas, own, spec, archive
        self._store = own.job(spec.name)
        self._shared = SharedCompaction(replicas, own, spec.name, spec.origins, archive)
        self._max_bytes = min(max_bytes, STREAM_BYTES) if spec.stream else max_bytes
        self._memory: int | None = None  # the Redis' limit; 0 is none
        self._mean = 0.0  # bytes of a delta
        self._step_at = 0.0  # monotonic seconds
        #: True if bases will replace deltas before the job ends, so that a sum should wait.
        self.has_bases_ahead = False

    def run_if_due(self, status: JobStatus) -> None:
        """Do what the next bases need. Raises Unavailable, DeltaError."""
        if time.monotonic() < self._step_at:
            return
        pause = STEP_SECONDS
        try:
            limits = self._limits(status)
            folded = self._fold_stream(status, limits) if self._spec.stream else self._fold(limits)
            if folded:
                log.info("%s: compacted %s", self._spec.name, plural(folded, "split"))
            elif folded is not None and self._spec.stream:
                pause = RETRY_SECONDS
        except BaseChanged:
            pause = RETRY_SECONDS
        except (OSError, sqlite3.Error, BaseTooLarge) as error:
            log.error("%s: compaction failed: %s", self._spec.name, error)
            # A later base would be larger.
            pause = math.inf if isinstance(error, BaseTooLarge) else RETRY_SECONDS
            self.has_bases_ahead = False
        self._step_at = time.monotonic() + pause

    def release(self) -> None:
        """Free the memory of the next base."""
        self._shared.release()

    def _fold(self, limits: dict[str, int]) -> int | None:
        self.has_bases_ahead = bool(limits)
        if self._shared.kept in limits:
            self._shared.keep()
        if self._own.name in limits:
            return self._shared.fold(limits[self._own.name])
        self._shared.release()
        return None

    def _fold_stream(self, status: JobStatus, limits: dict[str, int]) -> int | None:
        if not any(_unfolded(status.origins[name]) >= dots for name, dots in limits.items()):
            return None
        job, origins = self._spec.name, self._spec.origins
        arguments = self._replicas, self._own, job, origins, self._archive
        return compact(*arguments, drops_when_full=True) or 0

    def _limits(self, status: JobStatus) -> dict[str, int]:
        """Return the origins that will get another base during the job, each with the number of
        deltas at which it is due. None is due when less than half as many are still to come."""
        origins = status.origins
        if self._memory is None:
            self._memory = int(self._own.server().get("maxmemory", 0))
        max_bytes = min(self._max_bytes, self._memory / (MEMORY_PARTS * len(origins)) or math.inf)
        if unfolded := sum(map(_unfolded, origins.values())):
            self._mean = sum(self._store.delta_bytes(list(origins)).values()) / unfolded
        limits = {}
        longest = max(map(_remaining, origins.values()))
        for name, origin in origins.items() if self._mean else ():
            base_bytes = self._store.base_bytes(name) if origin.through else 0
            limit = math.ceil(max(max_bytes, base_bytes) / self._mean)
            # The deltas that come after those up to the limit; of any origin, if this one has all.
            beyond = _unfolded(origin) + (_remaining(origin) or longest) - limit
            if (
                _unfolded(origin) + _remaining(origin) >= limit
                and 2 * min(beyond, longest) >= limit
            ):
                limits[name] = limit
        return limits


def _unfolded(origin: OriginStatus) -> int:
    return origin.applied - origin.through


def _remaining(origin: OriginStatus) -> int:
    """Return the number of deltas still to come. Until that is known, guess as many as so far."""
    return origin.applied if origin.total is None else origin.unsettled
