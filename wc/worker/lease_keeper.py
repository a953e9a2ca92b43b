"""Renew a worker's leases in the background while it counts.

A dead or paused worker stops renewing its leases, so its splits become available when the leases
expire. A slow worker keeps renewing them and holds on to its splits. Losing a lease during a long
stall causes duplicate work but never a wrong result, because each split is applied only once.
"""

from __future__ import annotations

import logging
import threading
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from faultline_common.wording import plural
from wc.backends.backend_types import Claim
from wc.backends.replica_set import ReplicaSet
from wc.errors import Unavailable

log = logging.getLogger(__name__)

#: Renewals per lease period, so that two can fail before the lease expires.
BEATS_PER_LEASE = 3


class _Queue(NamedTuple):
    """Identifies the queue of one origin's splits, on the replica ``home``."""

    job: str
    home: str
    origin: str


class LeaseKeeper:
    """Renews a set of leases in a background thread until it is closed."""

    def __init__(self, replicas: ReplicaSet, consumer: str, lease_seconds: float) -> None:
        self._replicas = replicas
        self._consumer = consumer
        self._interval = lease_seconds / BEATS_PER_LEASE
        self._claims: dict[str, tuple[str, Claim]] = {}  # (job, claim) for each lease, by `_key`
        self._lost: set[str] = set()  # the keys of the leases that Redis refused to renew

        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._beat, name="lease", daemon=True)
        self._thread.start()

    def hold(self, job: str, claims: Iterable[Claim]) -> None:
        with self._lock:
            self._claims.update({_key(job, claim): (job, claim) for claim in claims})

    def release(self, job: str, claims: Iterable[Claim]) -> None:
        with self._lock:
            for claim in claims:
                self._claims.pop(_key(job, claim), None)
                self._lost.discard(_key(job, claim))

    def lost(self, job: str, claim: Claim) -> bool:
        """Return True if another worker has taken over or finished the split."""
        return _key(job, claim) in self._lost

    def close(self) -> None:
        self._stop.set()
        self._thread.join()

    def _beat(self) -> None:
        while not self._stop.wait(self._interval):
            for queue, claims in self._claims_by_queue().items():
                self._renew(queue, claims)

    def _claims_by_queue(self) -> dict[_Queue, list[Claim]]:
        claims: dict[_Queue, list[Claim]] = defaultdict(list)
        with self._lock:
            for job, claim in self._claims.values():
                claims[_Queue(job, claim.home, claim.origin)].append(claim)
        return claims

    def _renew(self, queue: _Queue, claims: list[Claim]) -> None:
        """Renew the leases from one queue, and remember any that have been lost."""
        job, home, origin = queue
        replica = self._replicas.by_name[home]
        entries = [claim.entry for claim in claims]
        try:
            renewed = replica.queue(job).renew(self._consumer, origin, entries)
        except Unavailable as error:
            # The split may be counted twice, but it will only be applied once.
            log.warning("cannot renew %s on %s: %s", plural(len(entries), "lease"), home, error)
            return

        with self._lock:
            for claim, is_renewed in zip(claims, renewed, strict=True):
                key = _key(job, claim)
                if not is_renewed and key in self._claims:  # it may have been released meanwhile
                    self._lost.add(key)


def _key(job: str, claim: Claim) -> str:
    return f"{job}/{claim.home}/{claim.origin}/{claim.entry}"
