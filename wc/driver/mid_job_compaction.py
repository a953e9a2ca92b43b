"""Decide when to compact a job's counts while it is still running.

Any remaining counts are compacted after the job finishes.
"""

from __future__ import annotations

import logging
import math
import sqlite3
import time
from collections.abc import Callable
from contextlib import suppress

from faultline_common.wording import plural
from wc.crdt.compaction import BaseChanged, BaseTooLarge, Disputed
from wc.crdt.shared_compaction import SharedCompaction
from wc.crdt.status import JobStatus, OriginStatus
from wc.driver.job_context import JobContext
from wc.errors import Rejected

log = logging.getLogger(__name__)

#: Deltas may use up to 1/MEMORY_PARTS of Redis's memory. The rest is for bases and compaction.
MEMORY_PARTS = 4
#: The share of the memory that deltas may use if their bases would be just as large.
GROWING_SHARE = 0.4
#: The typical size of a word and its count in a base, in bytes.
WORD_BYTES = 27
#: A base with fewer words than this is cheap to write, even if it saves no memory.
MANY_WORDS = 100_000
#: The normal interval between steps, and the delay after an error.
STEP_SECONDS, RETRY_SECONDS = 0.5, 5.0


class MidJobCompaction:
    """Performs one driver's share of the compaction while a job is running.

    It runs when an origin's deltas exceed ``compact_bytes``, or sooner if Redis is short of memory.
    A large base is expensive to rewrite, so it also waits until the deltas outgrow the base.

    If the input keeps bringing new words, even the first base would be larger than the compressed
    deltas that it replaces. The sum leader can tell from its running sum, and lets the others know.
    """

    #: An upper limit on ``compact_bytes``.
    byte_limit = math.inf
    #: How long to wait after a step that found nothing to compact.
    idle_seconds = STEP_SECONDS

    def __init__(self, job: JobContext) -> None:
        self._job = job
        self._shared = SharedCompaction(job.counter, job.host, job.present)
        self._max_bytes = min(job.config.compact_bytes, self.byte_limit)
        self._memory: int | None = None  # Redis's memory limit, or 0 if unlimited
        self._mean = 0.0  # average delta size in bytes
        self._has_waited = False  # a growing vocabulary has delayed the first base
        self._step_at = 0.0  # monotonic seconds
        #: True if another compaction is expected during the job, in which case summing should wait.
        self.has_bases_ahead = False

    def run_if_due(self, status: JobStatus, is_growing: Callable[[], bool]) -> None:
        """Run the next compaction step if it is due.

        ``is_growing`` returns the sum leader's latest conclusion (see ``note_vocabulary``).
        Raises Unavailable if a replica does not respond, DeltaError if a delta is corrupt, or
        Disputed if some splits may have to be recounted first.
        """
        if time.monotonic() < self._step_at:
            return
        pause = STEP_SECONDS
        try:
            folded = self._fold(status, self._limits(status, is_growing))
            if folded:
                log.info("%s: compacted %s", self._job.name, plural(folded, "split"))
            elif folded is not None:
                pause = self.idle_seconds
        except Disputed:
            self._step_at = time.monotonic() + RETRY_SECONDS
            raise
        except BaseChanged:
            pause = RETRY_SECONDS
        except (OSError, sqlite3.Error, BaseTooLarge) as error:
            log.error("%s: compaction failed: %s", self._job.name, error)
            # Bases only grow, so there is no point in retrying after BaseTooLarge.
            pause = math.inf if isinstance(error, BaseTooLarge) else RETRY_SECONDS
            self.has_bases_ahead = False
        self._step_at = time.monotonic() + pause

    def note_vocabulary(self, status: JobStatus, words: int) -> None:
        """Tell the drivers whether a base of ``words`` words would be larger than its deltas.

        Raises Unavailable if the replica does not respond.
        """
        if words >= MANY_WORDS and self._awaits_first_base(status) and not status.settled:
            with suppress(Rejected):  # Redis is probably full, so compaction should not wait
                is_growing = WORD_BYTES * words > self._largest_backlog(status)
                self._job.own.sum_offer(self._job.name).note_growing(is_growing)

    def release(self) -> None:
        """Free the memory held by the compaction in progress."""
        self._shared.release()

    def _awaits_first_base(self, status: JobStatus) -> bool:
        return not any(o.through for o in status.origins.values())

    def _largest_backlog(self, status: JobStatus) -> float:
        """Estimate the most bytes of deltas that any one host has to compact."""
        return self._mean * max(map(_unfolded, status.origins.values()))

    def _fits_uncompacted(self, status: JobStatus) -> bool:
        """Return True if Redis is expected to have room for all of the job's deltas."""
        splits = sum(_unfolded(origin) + _remaining(origin) for origin in status.origins.values())
        return not self._memory or self._mean * splits < GROWING_SHARE * self._memory

    def _fold(self, status: JobStatus, limits: dict[str, int]) -> int | None:  # noqa: ARG002
        self.has_bases_ahead = bool(limits)
        if self._shared.kept in limits:
            self._shared.keep()
        if self._job.host in limits:
            return self._shared.fold(limits[self._job.host])
        self._shared.release()
        return None

    def _limits(self, status: JobStatus, is_growing: Callable[[], bool]) -> dict[str, int]:
        """For each host, return how many splits may accumulate before they are compacted.

        Hosts with too few splits to reach their limit are omitted. So are hosts that would reach it
        only near the end of the job, when compaction is no longer worthwhile.
        """
        origins = status.origins
        if self._memory is None:
            self._memory = int(self._job.own.server().get("maxmemory", 0))
        available = self._memory / (MEMORY_PARTS * len(origins)) or math.inf
        max_bytes = min(self._max_bytes, available)
        if unfolded := sum(map(_unfolded, origins.values())):
            self._mean = sum(self._job.store.delta_bytes(list(origins)).values()) / unfolded
        if max_bytes < available and self._awaits_first_base(status) and not self.has_bases_ahead:
            if (backlog := self._largest_backlog(status)) < max_bytes:
                return {}
            if self._fits_uncompacted(status) and is_growing():
                self._has_waited = True
                return {}
            if self._has_waited:  # catching up pays off only if much of the job remains
                max_bytes = backlog
        limits = {}
        longest = max(map(_remaining, origins.values()))
        for name, origin in origins.items() if self._mean else ():
            base_bytes = self._job.store.base_bytes(name) if origin.through else 0
            limit = math.ceil(max(max_bytes, base_bytes) / self._mean)
            # Deltas expected after the threshold. If this origin is done, use the slowest origin.
            beyond = _unfolded(origin) + (_remaining(origin) or longest) - limit
            reaches_limit = _unfolded(origin) + _remaining(origin) >= limit
            if reaches_limit and 2 * min(beyond, longest) >= limit:
                limits[name] = limit
        return limits


def _unfolded(origin: OriginStatus) -> int:
    return origin.applied - origin.through


def _remaining(origin: OriginStatus) -> int:
    """Return the number of splits left to count.

    If the total is not yet known, assume that the job is halfway done.
    """
    return origin.applied if origin.total is None else origin.unsettled
