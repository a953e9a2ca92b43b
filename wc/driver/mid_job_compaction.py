"""Decide when to compact a job's counts while it is still running.

Any remaining counts are left to final_compaction.py.
"""

from __future__ import annotations

import logging
import math
import sqlite3
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property

from faultline_common.wording import plural
from wc.crdt.compaction import BaseChanged, BaseTooLarge, Disputed
from wc.crdt.shared_compaction import SharedCompaction
from wc.crdt.status import ReplicaJobStatus
from wc.driver.job_context import JobContext
from wc.errors import Rejected
from wc.protocol.host_state import OriginFacts

log = logging.getLogger(__name__)

#: Deltas may use up to 1/MEMORY_PARTS of Redis's memory. The rest is for bases and compaction.
MEMORY_PARTS = 4
#: The share of the memory that deltas may use if their bases would be just as large.
GROWING_SHARE = 0.4
#: The typical size of a word and its count in a base, in bytes.
WORD_BYTES = 27
#: A base with fewer words than this is cheap to write, even if it saves no memory.
MANY_WORDS = 100_000
#: The normal interval between steps.
STEP_SECONDS = 0.5
#: The delay after an error.
RETRY_SECONDS = 5.0


def bases_would_be_larger(distinct_words: int, delta_bytes: float) -> bool:
    """Return True if compacting one origin's deltas for the first time would not save memory.

    ``distinct_words`` is the size of the whole job's vocabulary, which a base cannot exceed.
    """
    return distinct_words >= MANY_WORDS and WORD_BYTES * distinct_words > delta_bytes


class MidJobCompaction:
    """Performs one driver's share of the compaction while a job is running.

    It runs when an origin's base and deltas together exceed ``compact_bytes``, or sooner if Redis
    is short of memory. A large base is expensive to rewrite, so it also waits until the deltas have
    grown in proportion to the base.

    If the input keeps bringing new words, even the first base would be larger than the compressed
    deltas that it replaces. The sum leader can tell from its running sum, and lets the others know.
    """

    #: An upper limit on ``compact_bytes``.
    byte_limit = math.inf
    #: How large the deltas must be before a base is rewritten, as a fraction of the base's size.
    base_fraction = 0.5
    #: How long to wait after a step that found nothing to compact.
    idle_seconds = STEP_SECONDS

    def __init__(self, job: JobContext) -> None:
        self._job = job
        self._shared = SharedCompaction(job.counter, job.host, job.present)
        self._max_bytes = min(job.config.compact_bytes, self.byte_limit)
        self._mean_delta_bytes = 0.0
        self._has_waited = False  # a growing vocabulary has delayed the first base
        self._step_at = 0.0  # monotonic seconds
        #: True if another compaction is expected during the job, in which case summing should wait.
        self.has_bases_ahead = False

    def run_if_due(self, status: ReplicaJobStatus, is_growing: Callable[[], bool]) -> None:
        """Run the next compaction step if it is due.

        ``is_growing`` returns True if the job's vocabulary is growing too fast for compaction to
        save memory (see ``note_vocabulary``).

        Raises Unavailable if a replica does not respond, DeltaError if a delta is corrupt, or
        Disputed if some splits may have to be recounted first.
        """
        if time.monotonic() < self._step_at:
            return

        try:
            pause = self._step(status, is_growing)
        except Disputed:
            self._step_at = time.monotonic() + RETRY_SECONDS
            raise
        except BaseChanged:
            pause = RETRY_SECONDS
        except BaseTooLarge as error:
            self._note_failure(error)
            pause = math.inf  # bases only grow, so there is no point in retrying
        except (OSError, sqlite3.Error) as error:
            self._note_failure(error)
            pause = RETRY_SECONDS
        self._step_at = time.monotonic() + pause

    def _note_failure(self, error: Exception) -> None:
        log.error("%s: compaction failed: %s", self._job.name, error)
        self.has_bases_ahead = False

    def _step(self, status: ReplicaJobStatus, is_growing: Callable[[], bool]) -> float:
        """Compact the splits that are due, and return the seconds until the next step."""
        compacted = self._fold(status, self._limits(status, is_growing))
        if compacted is None:  # none were due
            return STEP_SECONDS
        if compacted == 0:
            return self.idle_seconds

        log.info("%s: compacted %s", self._job.name, plural(compacted, "split"))
        return STEP_SECONDS

    def note_vocabulary(self, status: ReplicaJobStatus, words: int) -> None:
        """Tell the drivers whether a base of ``words`` words would be larger than its deltas.

        Raises Unavailable if the replica does not respond.
        """
        if words < MANY_WORDS or status.settled:
            return

        if self._awaits_first_base(status):
            is_growing = bases_would_be_larger(words, self._largest_backlog(status))
            with suppress(Rejected):  # Redis is probably full, so compaction should not wait
                self._job.own.sum_offer(self._job.name).note_growing(is_growing)

    def release(self) -> None:
        """Free the memory held by the compaction in progress."""
        self._shared.release()

    @cached_property
    def _redis_bytes(self) -> float:
        """The memory limit of the local replica, which may be infinite."""
        return self._job.own.server().maxmemory or math.inf

    def _awaits_first_base(self, status: ReplicaJobStatus) -> bool:
        return not status.has_bases

    def _largest_backlog(self, status: ReplicaJobStatus) -> float:
        """Estimate the most bytes of deltas that any one host has to compact."""
        return self._mean_delta_bytes * max(map(_uncompacted, status.origins.values()))

    def _fits_uncompacted(self, status: ReplicaJobStatus) -> bool:
        """Return True if Redis is expected to have room for all of the job's deltas."""
        splits = sum(
            _uncompacted(origin) + _remaining(origin) for origin in status.origins.values()
        )
        return self._mean_delta_bytes * splits < GROWING_SHARE * self._redis_bytes

    def _fold(self, status: ReplicaJobStatus, limits: dict[str, int]) -> int | None:  # noqa: ARG002
        """Do this host's part for the origins in ``limits``, which are due for compaction.

        Returns how many of this host's splits were compacted, or None if it is not among them.
        """
        self.has_bases_ahead = bool(limits)
        if self._shared.kept in limits:
            self._shared.keep()
        if self._job.host in limits:
            return self._shared.fold(limits[self._job.host])
        self._shared.release()
        return None

    def _limits(self, status: ReplicaJobStatus, is_growing: Callable[[], bool]) -> dict[str, int]:
        """For each host, return how many splits may accumulate before they are compacted.

        Hosts with too few splits to reach their limit are omitted. So are hosts that would reach it
        only near the end of the job, when compaction is no longer worthwhile.
        """
        self._measure_deltas(status)
        if not self._mean_delta_bytes:
            return {}
        max_bytes = self._threshold(status, is_growing)
        if max_bytes is None:
            return {}

        most_remaining = max(map(_remaining, status.origins.values()))
        limits = {}
        for name, origin in status.origins.items():
            has_base = origin.through > 0
            base_bytes = self._job.store.base_bytes(name) if has_base else 0
            limit = self._limit(base_bytes, max_bytes)
            if _reaches_limit_in_time(origin, limit, most_remaining):
                limits[name] = limit
        return limits

    def _limit(self, base_bytes: int, max_bytes: float) -> int:
        """Return how many deltas may accumulate next to a base before they are compacted."""
        room = max_bytes - base_bytes
        worth_rewriting_for = self.base_fraction * base_bytes
        return math.ceil(max(room, worth_rewriting_for) / self._mean_delta_bytes)

    def _measure_deltas(self, status: ReplicaJobStatus) -> None:
        if deltas := sum(map(_uncompacted, status.origins.values())):
            sizes = self._job.store.delta_bytes(list(status.origins))
            self._mean_delta_bytes = sum(sizes.values()) / deltas

    def _threshold(self, status: ReplicaJobStatus, is_growing: Callable[[], bool]) -> float | None:
        """Return the size in bytes at which an origin is compacted, or None if none should be."""
        memory_per_origin = self._redis_bytes / (MEMORY_PARTS * len(status.origins))
        if memory_per_origin <= self._max_bytes:  # Redis is short of memory
            return memory_per_origin
        if self._awaits_first_base(status) and not self.has_bases_ahead:
            return self._first_threshold(status, is_growing)
        return self._max_bytes

    def _first_threshold(
        self, status: ReplicaJobStatus, is_growing: Callable[[], bool]
    ) -> float | None:
        """Return the size in bytes that triggers a job's first compaction, or None to wait."""
        backlog_bytes = self._largest_backlog(status)
        if backlog_bytes < self._max_bytes:
            return None

        # Compaction saves no memory while the vocabulary is growing, so wait if Redis has room.
        if self._fits_uncompacted(status) and is_growing():
            self._has_waited = True
            return None

        if self._has_waited:
            # A large backlog is only worth compacting if much of the job remains. The higher the
            # threshold, the more remaining work `_limits` requires.
            return backlog_bytes
        return self._max_bytes


def _reaches_limit_in_time(origin: OriginFacts, limit: int, most_remaining: int) -> bool:
    """Return True if an origin will have ``limit`` deltas well before the job ends.

    ``most_remaining`` is the number of splits that the slowest origin has left.
    """
    remaining = _remaining(origin)
    if _uncompacted(origin) + remaining < limit:
        return False

    if remaining == 0:  # the slowest origin determines how much longer the job takes
        remaining = most_remaining
    splits_after_limit = _uncompacted(origin) + remaining - limit
    return min(splits_after_limit, most_remaining) >= limit / 2


def _uncompacted(origin: OriginFacts) -> int:
    return origin.applied - origin.through


def _remaining(origin: OriginFacts) -> int:
    """Return the number of splits left to count.

    If the total is not yet known, assume that the job is halfway done.
    """
    return origin.applied if origin.total is None else origin.unsettled
