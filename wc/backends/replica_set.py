"""All replicas as one process sees them: it asks them in parallel, and watches them.

After the first answer, the other replicas have a short grace period. A slower replica is treated as
unavailable; its call may still arrive. So a partition delays a process once, not once a split.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import TypeVar

from wc.backends.api import Unavailable
from wc.backends.error_counts import ErrorFile
from wc.backends.modes import open_replicas
from wc.backends.redis.replica import Replica
from wc.core.config import Config
from wc.core.flow import pacing

T = TypeVar("T")

#: Grace period after the first answer: GRACE_SECONDS, plus GRACE_TIMES the time of that answer.
GRACE_SECONDS, GRACE_TIMES = 0.5, 3.0
#: Drivers and repair wait so many round trips longer: else they would never hear a distant replica.
#: Workers do not, as repair brings it what it misses.
GRACE_ROUND_TRIPS = 10
#: Seconds between two checks of all replicas in the background.
WATCH_SECONDS = 1.0


class ReplicaSet:
    """The replicas. The first of ``all`` belongs to the caller's host."""

    def __init__(self, config: Config, user: str) -> None:
        self.all = open_replicas(config, user)
        self.by_name = {replica.name: replica for replica in self.all}
        # An abandoned call holds a thread until its time-out.
        self._jobs = config.jobs
        self._pool = ThreadPoolExecutor(max(1, 4 * len(self.all)), thread_name_prefix="replica")
        self._ended = threading.Event()
        self._grace_trips = 0 if user == "worker" else GRACE_ROUND_TRIPS

    def watch(self, process: str) -> None:
        """Check all replicas periodically in the background, and write the error counts to a file.

        For long-running processes. ``process`` is the process's name on its host.
        """
        errors = ErrorFile(self._jobs, process)
        watch = threading.Thread(
            target=self._watch, args=(errors,), name="watch-replicas", daemon=True
        )
        watch.start()

    def _watch(self, errors: ErrorFile) -> None:
        while not self._ended.wait(pacing.interval(WATCH_SECONDS, len(self.all))):
            # In parallel: else a host that is cut off waits for one replica after the other.
            with suppress(RuntimeError):  # the pool has just been closed
                wait([self._pool.submit(replica.check) for replica in self.all])
            counts = {replica.name: replica.errors.kinds() for replica in self.all}
            errors.write({name: kinds for name, kinds in counts.items() if kinds})

    def ping(self) -> None:
        """Find replicas that do not answer within the grace period, rather than by a time-out."""
        self.ask_all(lambda replica: replica.client.ping())

    def available(self) -> list[Replica]:
        """Return the replicas whose breaker is closed."""
        return [replica for replica in self.all if replica.available()]

    def failure_reasons(self) -> dict[str, str]:
        """Return the reasons of replicas that are unavailable or have just refused a call."""
        reasons = {replica.name: replica.failure_reason() for replica in self.all}
        return {name: reason for name, reason in reasons.items() if reason}

    def ask_all(
        self, work: Callable[[Replica], T], among: Iterable[Replica] | None = None
    ) -> dict[str, T]:
        """Run ``work`` with each available replica, or those ``among``; return answers by name.

        A replica that failed, or was too slow after the first answer, is absent from the result. It
        may still have done the work, or do it later. ``troubles`` returns the reasons.
        """
        replicas = self.available() if among is None else list(among)
        if len(replicas) == 1:
            answer = _attempt(replicas[0], work)
            return {} if answer is None else {replicas[0].name: answer[0]}
        calls = {self._pool.submit(_attempt, replica, work): replica for replica in replicas}
        longest = max((replica.round_trip_seconds() for replica in replicas), default=0.0)
        for late in _in_time(calls, GRACE_SECONDS + self._grace_trips * longest):
            calls.pop(late).mark_slow()
        answers = {replica.name: future.result() for future, replica in calls.items()}
        return {name: answer[0] for name, answer in answers.items() if answer is not None}

    def close(self) -> None:
        self._ended.set()
        self._pool.shutdown(wait=False)
        for replica in self.all:
            replica.close()


def _in_time(
    calls: Iterable[Future[tuple[T] | None]], grace: float
) -> set[Future[tuple[T] | None]]:
    """Wait for the calls; return those that exceeded the grace period."""
    started = time.monotonic()
    waiting = set(calls)
    while waiting:
        done, waiting = wait(waiting, return_when=FIRST_COMPLETED)
        if any(future.exception() or future.result() is not None for future in done):
            took = time.monotonic() - started
            return wait(waiting, grace + GRACE_TIMES * took)[1]
    return waiting


def _attempt(replica: Replica, work: Callable[[Replica], T]) -> tuple[T] | None:
    try:
        return (work(replica),)
    except Unavailable:
        return None
