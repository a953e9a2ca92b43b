"""Decide where a worker looks for a job's splits.

It first looks for new splits and expired leases on its own host. If the input files are shared, it
then tries the other hosts. As a last resort, it runs a speculative copy of a straggler.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from operator import methodcaller

from wc.backends.backend_types import Claim
from wc.backends.redis.replica import Replica
from wc.backends.redis.work_queue import WorkQueue
from wc.backends.replica_set import ReplicaSet
from wc.host.config import Config
from wc.jobs.spec import JobSpec

#: For this long, a worker only helps hosts that have started on their own splits. Otherwise, the
#: first workers to wake up could count all of a small job by themselves.
HEAD_START_SECONDS = 2.0

Request = Callable[[WorkQueue], list[Claim]]
#: Each replica to try, with the origins whose queues it may hold.
Homes = list[tuple[Replica, Sequence[str]]]


class ClaimOrder:
    """The order in which the worker called ``worker`` tries the queues of one job."""

    def __init__(self, spec: JobSpec, config: Config, replicas: ReplicaSet, worker: str) -> None:
        self._spec, self._config, self._replicas, self._worker = spec, config, replicas, worker
        self._first_seen = time.monotonic()

    def requests(self) -> Iterator[tuple[Replica, Request]]:
        """Yield requests for splits, in order of preference. The caller stops once it has some."""
        homes, host = self._homes(), self._config.host
        is_early = time.monotonic() - self._first_seen < HEAD_START_SECONDS
        defers = is_early and any(r.name == host for r, _ in homes) and not self._spec.workers
        for replica, origins in homes:
            yield replica, self._new(origins, defers=defers and replica.name != host)
            yield replica, self._expired(origins)
        yield from self._stragglers(homes)

    def note_claimed(self, splits: int) -> None:
        """Tell subclasses how many splits the last request returned."""

    def _homes(self) -> Homes:
        spec, host, by_name = self._spec, self._config.host, self._replicas.by_name
        # Each Redis server holds its own host's queue, plus any queues that its driver has adopted.
        origins = spec.origins if spec.shared else (host,)
        # Each host starts with the next host in the ring, which spreads the load.
        ring = sorted(
            by_name.keys() & set(spec.origins) & set(origins), key=lambda o: (o < host, o)
        )
        away = [name for name in ring if not by_name[name].available()]
        # Check another host's adopted queues only if their origins are unreachable from here too.
        return [(by_name[o], origins if o == host else (o, *away)) for o in ring]

    def _new(self, origins: Sequence[str], *, defers: bool = False) -> Request:
        return methodcaller("join" if defers else "claim", self._worker, self._spec.batch, origins)

    def _expired(self, origins: Sequence[str]) -> Request:
        lease_ms, limit = int(self._config.lease_seconds * 1000), self._config.max_deliveries
        return methodcaller("takeover", self._worker, lease_ms, self._spec.batch, limit, origins)

    def _stragglers(self, homes: Homes) -> Iterator[tuple[Replica, Request]]:
        for replica, origins in homes if self._spec.speculate else []:
            yield replica, methodcaller("speculate", self._worker, 1, origins)
