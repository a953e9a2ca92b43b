"""Decide where a worker looks for a job's splits.

It first looks for new splits and expired leases on its own host. If the input files are shared, it
then tries the other hosts. As a last resort, it runs a speculative copy of a straggler.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence

from wc.backends.backend_types import Claim
from wc.backends.redis.replica import Replica
from wc.backends.redis.work_queue import WorkQueue
from wc.backends.replica_set import ReplicaSet
from wc.host.config import Config
from wc.jobs.spec import JobSpec

#: For this long, a worker only helps hosts that have started on their own splits. Otherwise, the
#: first workers to wake up could count all of a small job on their own.
HEAD_START_SECONDS = 2.0

Request = Callable[[WorkQueue], list[Claim]]
#: Each replica to try, with the origins whose queues it may hold.
Homes = list[tuple[Replica, Sequence[str]]]


class ClaimOrder:
    """The order in which the worker called ``worker`` tries the queues of one job."""

    def __init__(self, spec: JobSpec, config: Config, replicas: ReplicaSet, worker: str) -> None:
        self._spec = spec
        self._config = config
        self._replicas = replicas
        self._worker = worker
        self._first_seen = time.monotonic()

    def requests(self) -> Iterator[tuple[Replica, Request]]:
        """Yield requests for splits, in order of preference. The caller stops once it has some."""
        homes = self._homes()
        gives_head_start = self._gives_head_start(homes)
        for replica, origins in homes:
            is_remote = replica.name != self._config.host
            yield replica, self._new(origins, only_if_started=gives_head_start and is_remote)
            yield replica, self._expired(origins)
        yield from self._stragglers(homes)

    def note_claimed(self, splits: int) -> None:
        """Tell subclasses how many splits the last request returned."""

    def _gives_head_start(self, homes: Homes) -> bool:
        """Return True if other hosts' workers should still get the first of their own splits."""
        if self._spec.workers:  # the other hosts may have no workers for this job
            return False
        is_early = time.monotonic() - self._first_seen < HEAD_START_SECONDS
        return is_early and any(replica.name == self._config.host for replica, _ in homes)

    def _homes(self) -> Homes:
        """Return each replica to claim from, with the hosts whose splits to ask it for.

        The local replica comes first. A replica holds the queue of its own host, and may also hold
        queues that it has taken over from unreachable hosts.
        """
        local_host = self._config.host
        replicas = self._replicas.by_name
        # Other hosts' files can only be read if they are on shared storage.
        readable_origins = self._spec.origins if self._spec.shared else (local_host,)

        hosts = self._hosts_to_try(readable_origins)
        unreachable_hosts = [host for host in hosts if not replicas[host].available()]

        homes: Homes = []
        for host in hosts:
            # Ask a remote replica for a third host's splits only if that host is unreachable.
            origins = readable_origins if host == local_host else (host, *unreachable_hosts)
            homes.append((replicas[host], origins))
        return homes

    def _hosts_to_try(self, origins: Sequence[str]) -> list[str]:
        """Return the ``origins`` that are in the job and have a replica, the local host first."""
        hosts = set(origins).intersection(self._spec.origins)
        return _ring_from(self._config.host, hosts & self._replicas.by_name.keys())

    def _new(self, origins: Sequence[str], *, only_if_started: bool = False) -> Request:
        """Return a request for splits that no worker has claimed yet."""
        if only_if_started:
            return lambda queue: queue.join(self._worker, self._spec.batch, origins)
        return lambda queue: queue.claim(self._worker, self._spec.batch, origins)

    def _expired(self, origins: Sequence[str]) -> Request:
        """Return a request for splits whose leases have expired."""
        lease_ms = int(self._config.lease_seconds * 1000)
        batch = self._spec.batch
        max_deliveries = self._config.max_deliveries
        return lambda queue: queue.takeover(self._worker, lease_ms, batch, max_deliveries, origins)

    def _speculative(self, origins: Sequence[str]) -> Request:
        """Return a request for one split that another worker is taking too long to count."""
        return lambda queue: queue.speculate(self._worker, 1, origins)

    def _stragglers(self, homes: Homes) -> Iterator[tuple[Replica, Request]]:
        if self._spec.speculate:
            for replica, origins in homes:
                yield replica, self._speculative(origins)


def _ring_from(host: str, names: set[str]) -> list[str]:
    """Sort host names so that they begin at ``host`` and wrap around, such as h2, h3, h1.

    Each host then helps a different one first, which spreads the load.
    """
    return sorted(names, key=lambda name: (name < host, name))
