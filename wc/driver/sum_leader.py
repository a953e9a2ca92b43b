"""Choose one driver, the sum leader, to add up a job's counts for all drivers.

Adding up the counts takes about a third as long as the counting itself, and every driver would get
the same result. The reachable hosts therefore pick a leader deterministically, without exchanging
messages.

The leader stores the sum on its replica, along with a digest of the splits that it includes. Other
drivers use the sum only if their own digest matches. If the leader stops sending heartbeats, each
driver computes the sum itself, which is slower but still correct.
"""

from __future__ import annotations

import hashlib
import logging
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from wc.backends.api import Rejected, Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core.flow import host_speed
from wc.counts import kernel
from wc.counts.kernel import DeltaError, Tally
from wc.driver.poll_interval import SHORTEST, StallTimer

log = logging.getLogger(__name__)

#: How long an up-to-date driver waits for the leader's sum or heartbeat, and the heartbeat
#: interval.
SUM_TIMEOUT, BEAT_SECONDS = 5.0, 1.0
#: How long a driver polls for the sum before it returns to its other duties.
WAIT_SECONDS = 0.5
#: Wait for the leader only if the deltas and bases are at least this large. Smaller jobs are faster
#: to sum locally.
LEADER_BYTES = 8 << 20
#: If a job publishes at most this many words, the leader saves time by sharing only those words.
FEW_WORDS = 131_072


class Sum(NamedTuple):
    """A job's word counts and number of distinct words. The counts may cover only the top words."""

    tally: Tally
    distinct: int


class SumLeadership:
    """Elects one driver to add up a job's counts, and passes the result to the other drivers."""

    def __init__(
        self, replicas: ReplicaSet, own: Replica, job: str, origins: Sequence[str]
    ) -> None:
        self._replicas = replicas
        self._own = own
        self._job = job
        self._ranked = sorted(origins, key=lambda origin: _rank(job, origin))
        self._leader_stall = StallTimer(host_speed.timeout(SUM_TIMEOUT))

    def is_leader(self) -> bool:
        """Return True if this host ranks highest among the job's reachable hosts."""
        return self._leader().name == self._own.name

    def is_follower(self) -> bool:
        """Return True if this driver should wait for the leader to add up the counts.

        It waits only if another host is the leader and the job is large enough to make waiting
        worthwhile.

        Raises Unavailable if the replica does not respond.
        """
        if self.is_leader():
            return False
        store = self._own.job(self._job)
        size = sum(store.delta_bytes(self._ranked).values())
        return (
            size >= LEADER_BYTES or size + sum(map(store.base_bytes, self._ranked)) >= LEADER_BYTES
        )

    @contextmanager
    def summing(self) -> Iterator[None]:
        """Send heartbeats during a `with` block, so that other drivers wait for the sum."""
        done = threading.Event()

        def beat() -> None:
            while not done.wait(BEAT_SECONDS):
                with suppress(Unavailable):
                    self._own.job(self._job).note_summing()

        thread = threading.Thread(target=beat, name="summing", daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def is_growing(self) -> bool:
        """Return True if the leader says the vocabulary grows too fast for compaction to help."""
        try:
            return self._leader().job(self._job).is_growing()
        except Unavailable:
            return False

    def offer(self, state: str, tally: Tally, limit: int = 0) -> Sum:
        """Return the totals to publish. The leader also shares them with the other drivers.

        ``state`` is the digest of the splits that were added up. ``limit`` is the number of words
        to publish, or 0 for all. If the limit is small, the leader shares only the top words, so
        there is less to sort.

        Raises Unavailable if the replica does not respond.
        """
        total = Sum(tally, len(tally))
        if self.is_leader() and len(self._replicas.available()) > 1:
            if 0 < limit <= FEW_WORDS:
                total = Sum(tally.first(limit), total.distinct)
            try:
                self._own.job(self._job).offer_sum(state, total.tally.pack(), total.distinct)
            except Rejected as error:  # probably out of memory, so the others sum locally
                log.warning("%s: cannot share the totals with other drivers: %s", self._job, error)
        return total

    def withdraw(self) -> None:
        """Set the shared totals to expire once other drivers have had time to read them.

        By default, the totals expire long after the job finishes, which triggers an extra Redis
        checkpoint. A driver that does not read them in time computes its own totals.

        Raises Unavailable if the replica does not respond.
        """
        self._own.job(self._job).withdraw_sum()

    def take(self, state: str) -> Sum | None:
        """Return the leader's totals if their digest matches ``state``, or None otherwise."""
        leader = self._leader()
        try:
            offered = leader.job(self._job).offered_sum(state)
        except Unavailable:
            return None
        if offered is None:
            return None
        packed, distinct = offered
        tally = kernel.new_tally()
        try:
            tally.add(packed)
        except DeltaError as error:
            log.error("%s: the totals from %s are corrupt: %s", self._job, leader.name, error)
            return None
        return Sum(tally, distinct)

    def wait_for_sum(self, state: str) -> Sum | None:
        """Like ``take``, but keep trying briefly, because the user is waiting for the result."""
        deadline = time.monotonic() + WAIT_SECONDS
        while (total := self.take(state)) is None and time.monotonic() < deadline:
            time.sleep(host_speed.scaled(SHORTEST))
        return total

    def is_late(self, state: str) -> bool:
        """Return True if the driver should stop waiting for the leader's sum."""
        try:
            leader = self._leader()
            working, beats = (
                leader.registry.is_open(self._job),
                leader.job(self._job).summing_beats(),
            )
        except Unavailable:
            return True
        return not working or self._leader_stall.expired((state, beats), time.monotonic())

    def _leader(self) -> Replica:
        ranked = (self._replicas.by_name[origin] for origin in self._ranked)
        return next((replica for replica in ranked if replica.available()), self._own)


def _rank(job: str, origin: str) -> bytes:
    """Rank a host using rendezvous hashing (Thaler and Ravishankar, 1998).

    The ranking differs from job to job, which spreads leadership across the hosts.
    """
    return hashlib.sha1(f"{job}/{origin}".encode(), usedforsecurity=False).digest()
