"""Query all replicas in parallel and monitor their health.

Once one replica has responded, the others have a short grace period in which to respond. A replica
that takes longer is marked as unavailable, although it may still receive the call. Later calls skip
unavailable replicas, so a partition delays a process only once rather than on every split.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import TypeVar

from faultline_common import host_speed
from wc.backends.error_counts import ErrorFile
from wc.backends.heal_notice import HealNotice
from wc.backends.modes import open_replicas
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.crdt.delta_archive import Archive
from wc.crdt.replicated_counter import ReplicatedCounter
from wc.errors import Unavailable
from wc.host import pacing
from wc.host.config import Config

T = TypeVar("T")

#: The shortest grace period, in seconds.
GRACE_SECONDS = 0.5
#: The grace period is extended by this many times the latency of the first response.
GRACE_TIMES = 3.0
#: Drivers and repair wait this many extra round trips so that distant replicas can respond. Workers
#: do not, because repair will deliver any commits that a replica misses.
GRACE_ROUND_TRIPS = 10
#: The interval between background health checks, in seconds.
WATCH_SECONDS = 1.0
#: There are spare threads, because an abandoned call ties one up until it times out.
THREADS_PER_REPLICA = 4


class ReplicaSet:
    """Clients for all replicas. This host's replica comes first in ``all``."""

    def __init__(self, config: Config, user: str) -> None:
        self.all = open_replicas(config, user)
        self.by_name = {replica.name: replica for replica in self.all}
        self.jobs = config.jobs

        threads = max(1, THREADS_PER_REPLICA * len(self.all))
        self._pool = ThreadPoolExecutor(threads, thread_name_prefix="replica")
        self._ended = threading.Event()
        self._grace_trips = 0 if user == "worker" else GRACE_ROUND_TRIPS

    @classmethod
    def for_command(cls, config: Config) -> ReplicaSet:
        """Open the replicas for a short-lived command, and measure their round-trip times.

        Connecting takes several round trips, especially with TLS. Without the measurement, a
        distant replica would miss the first grace period and be reported as unreachable.
        """
        replicas = cls(config, "driver")
        if len(replicas.all) > 1:
            for _ in range(2):  # the first sample includes the time to connect
                replicas._check_all()
        return replicas

    def counter(self, job: str, archive: Archive | None = None) -> ReplicatedCounter[ResultStore]:
        """Return a job's counter. By default, it uses the archive in the job's directory."""
        return _ParallelCounter(self, job, archive or Archive(self.jobs / job))

    def watch(self, process: str) -> None:
        """Start a background thread that checks the replicas and saves their error counts.

        This is meant for long-running processes. ``process`` is the name of the calling process.
        """
        for replica in self.all:
            replica.breaker.heal_notice = HealNotice(self.jobs)

        error_file = ErrorFile(self.jobs, process)
        watcher = threading.Thread(
            target=self._watch, args=(error_file,), name="watch-replicas", daemon=True
        )
        watcher.start()

    def _watch(self, error_file: ErrorFile) -> None:
        while not self._ended.wait(pacing.interval(WATCH_SECONDS, len(self.all))):
            with suppress(RuntimeError):  # the pool has just been closed
                self._check_all()

            counts = {replica.name: replica.errors.kinds() for replica in self.all}
            error_file.write({name: kinds for name, kinds in counts.items() if kinds})

    def _check_all(self) -> None:
        # Check in parallel so that an isolated host does not wait for each timeout in turn.
        wait([self._pool.submit(replica.check) for replica in self.all])

    def ping(self) -> None:
        """Ping all replicas to detect unresponsive ones without waiting for a full timeout."""
        self.ask_all(lambda replica: replica.client.ping())

    def available(self) -> list[Replica]:
        """Return the replicas that are not blocked by their circuit breakers."""
        return [replica for replica in self.all if replica.available()]

    def failure_reasons(self) -> dict[str, str]:
        """Return the error for each replica that is unavailable or recently rejected a call."""
        reasons = {replica.name: replica.failure_reason() for replica in self.all}
        return {name: reason for name, reason in reasons.items() if reason}

    def ask_all(
        self, work: Callable[[Replica], T], among: Iterable[Replica] | None = None
    ) -> dict[str, T]:
        """Run ``work`` on replicas in parallel and return the results by replica name.

        ``among`` defaults to all available replicas. Replicas that fail or miss the grace period
        are omitted from the result, although they may still carry out the work. Use
        ``failure_reasons`` to find out what went wrong.
        """
        replicas = self.available() if among is None else list(among)
        if len(replicas) == 1:
            try:
                return {replicas[0].name: work(replicas[0])}
            except Unavailable:
                return {}

        calls = {self._pool.submit(work, replica): replica for replica in replicas}
        late_calls = _wait_with_grace(calls, self._grace_seconds(replicas))

        # A set has no fixed order, so loop over `calls`. A simulation must be able to replay this.
        for call, replica in calls.items():
            if call in late_calls:
                replica.mark_slow()

        results = {}
        for call, replica in calls.items():
            if call not in late_calls and _has_responded(call):
                results[replica.name] = call.result()
        return results

    def _grace_seconds(self, replicas: Iterable[Replica]) -> float:
        """Return the minimum time to wait for the other replicas once one has responded."""
        longest_trip = max((replica.round_trip_seconds() for replica in replicas), default=0.0)
        return host_speed.timeout(GRACE_SECONDS) + self._grace_trips * longest_trip

    def close(self) -> None:
        self._ended.set()
        self._pool.shutdown(wait=False)
        for replica in self.all:
            replica.close()


class _ParallelCounter(ReplicatedCounter[ResultStore]):
    """A counter that calls its replicas in parallel, and skips those that are known to be down."""

    def __init__(self, replicas: ReplicaSet, job: str, archive: Archive) -> None:
        super().__init__({replica.name: replica.job(job) for replica in replicas.all}, archive)
        self._replicas = replicas

    def available(self) -> list[str]:
        return [replica.name for replica in self._replicas.available()]

    def ask_each(self, work: Callable[[str], T], names: Collection[str]) -> dict[str, T]:
        among = [self._replicas.by_name[name] for name in names]
        return self._replicas.ask_all(lambda replica: work(replica.name), among)


def _wait_with_grace(calls: Iterable[Future[T]], grace: float) -> set[Future[T]]:
    """Wait for the calls, and return any that are still pending after the grace period.

    The grace period starts with the first response, and is longer if that response was slow.
    """
    started = time.monotonic()
    pending = set(calls)
    while pending:
        done, pending = wait(pending, return_when=FIRST_COMPLETED)
        if any(_has_responded(call) for call in done):
            latency = time.monotonic() - started
            return wait(pending, timeout=grace + GRACE_TIMES * latency).not_done
    return set()


def _has_responded(call: Future[T]) -> bool:
    """Return True unless a finished call found its replica unavailable."""
    return not isinstance(call.exception(), Unavailable)
