"""The sum leader: one driver folds all of a job's deltas, and the other drivers take its sum.

Folding a job takes a driver about a third of the time that counting it takes all workers, and every
driver gets the same sum. So the origins that answer agree on a leader, without messages. The leader
offers its sum on its own replica, with the digest of the dots in it. Only a driver whose replica
has the same digest takes the sum. If the leader shows no sign of work, a driver folds for itself:
that costs only time.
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
from wc.counts import kernel
from wc.counts.kernel import DeltaError, Tally
from wc.driver.poll_interval import StallTimer

log = logging.getLogger(__name__)

#: Seconds for which a driver whose replica has all dots waits for the leader's sum, or for a sign
#: that the leader works on it; and seconds between two such signs.
SUM_TIMEOUT, BEAT_SECONDS = 5.0, 1.0
#: Minimum bytes of a job's deltas and bases for which drivers wait for the leader's sum. Each
#: driver folds fewer bytes faster itself.
LEADER_BYTES = 8 << 20
#: If a job publishes at most this many words, the leader offers only these, which is faster.
FEW_WORDS = 131_072


class Sum(NamedTuple):
    """The counts of all words or of the most frequent ones, and the number of all words."""

    tally: Tally
    distinct: int


class SumLeadership:
    """The sum leader of a job, and its offer, as the host of the replica ``own`` sees them."""

    def __init__(
        self, replicas: ReplicaSet, own: Replica, job: str, origins: Sequence[str]
    ) -> None:
        self._replicas = replicas
        self._own = own
        self._job = job
        self._ranked = sorted(origins, key=lambda origin: _rank(job, origin))
        self._patience = StallTimer(SUM_TIMEOUT)

    def is_leader(self) -> bool:
        """Return True if this host leads: it is the first in the job's order that answers."""
        return self._leader().name == self._own.name

    def is_follower(self) -> bool:
        """Return True if another host leads, and the counts are large enough to wait for its sum.
        Raises Unavailable."""
        if self.is_leader():
            return False
        store = self._own.job(self._job)
        size = sum(store.delta_bytes(self._ranked).values())
        return (
            size >= LEADER_BYTES or size + sum(map(store.base_bytes, self._ranked)) >= LEADER_BYTES
        )

    @contextmanager
    def summing(self) -> Iterator[None]:
        """Keep the other drivers waiting for as long as the block takes."""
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

    def offer(self, state: str, tally: Tally, limit: int = 0) -> Sum:
        """Offer the sum of the dots with the digest ``state``, if this host leads and another one
        answers. Return the sum to publish.

        ``limit`` is the number of words to publish, 0 for all. If it is small, the sum has only
        these words, which are also faster to sort. Raises Unavailable.
        """
        total = Sum(tally, len(tally))
        if self.is_leader() and len(self._replicas.available()) > 1:
            if 0 < limit <= FEW_WORDS:
                total = Sum(tally.first(limit), total.distinct)
            try:
                self._own.job(self._job).offer_sum(state, total.tally.pack(), total.distinct)
            except Rejected as error:  # perhaps no free memory: the other drivers fold
                log.warning("%s: cannot share the totals with other drivers: %s", self._job, error)
        return total

    def withdraw(self) -> None:
        """End the offer after a moment, in which other drivers can finish reading it.

        Later drivers fold for themselves. Otherwise the offer would expire long after the job's
        last change, and cause another checkpoint. Raises Unavailable.
        """
        self._own.job(self._job).withdraw_sum()

    def take(self, state: str) -> Sum | None:
        """Return the leader's sum of the dots with the digest ``state``; None without an offer."""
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

    def is_late(self, state: str) -> bool:
        """Return True if the driver should stop waiting for the leader's sum of this ``state``."""
        try:
            leader = self._leader()
            working, beats = (
                leader.registry.is_open(self._job),
                leader.job(self._job).summing_beats(),
            )
        except Unavailable:
            return True
        return not working or self._patience.expired((state, beats), time.monotonic())

    def _leader(self) -> Replica:
        ranked = (self._replicas.by_name[origin] for origin in self._ranked)
        return next((replica for replica in ranked if replica.available()), self._own)


def _rank(job: str, origin: str) -> bytes:
    """Return an origin's rank for a job, by rendezvous hashing (Thaler and Ravishankar, 1998): jobs
    have different orders, so that different hosts lead."""
    return hashlib.sha1(f"{job}/{origin}".encode(), usedforsecurity=False).digest()
