"""Commit counted splits to all replicas in parallel.

A commit succeeds once ``write_quorum`` replicas have acknowledged it. The other replicas are
repaired later. If a worker cannot reach a quorum, it logs the reason and notifies the driver
through a file in the job directory.

By default, each write is ``ResultStore.commit`` (wc/backends/redis/result_store.py), which calls
wc/backends/lua/commit.lua. The labs use other variants (commit_variants.py).
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from faultline_common.wording import plural
from wc.backends.backend_types import Claim, Commit
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.jobs.findings import RecordNotes
from wc.jobs.job_folder import JobFolder
from wc.replication import record_notes
from wc.worker.commit_variants import Deltas
from wc.worker.crash_points import CrashPoints

log = logging.getLogger(__name__)

#: The retry interval, and how long to wait for a quorum before logging a warning.
RETRY_SECONDS, WRITE_TIMEOUT = 0.1, 5.0
#: How often to rewrite an unchanged reason for waiting, so that it does not expire.
REPEAT_SECONDS = 5.0


class ShutdownRequested(Exception):
    """The process was asked to stop while waiting for a write quorum."""


@dataclass
class Committer:
    """Commits one worker's splits, retrying until it succeeds or ``stopping`` returns True."""

    replicas: ReplicaSet
    note: WaitNote
    crash: CrashPoints
    stopping: Callable[[], bool]

    def commit(
        self,
        job: str,
        claims: Sequence[Claim],
        deltas: Sequence[bytes],
        notes: Mapping[int, RecordNotes],
        write_quorum: int,
        variant: Deltas,
    ) -> list[bool]:
        """Commit splits from one queue, and block until ``write_quorum`` replicas acknowledge them.

        Returns one flag per split, which is True if the split had not been committed before. The
        flags come from the replica that holds the queue or, failing that, from any replica that
        responded.

        A write that times out may or may not have succeeded, so it is resent. This is safe because
        commits are idempotent, unless the job uses a non-atomic commit variant. Raises
        ShutdownRequested if the worker is stopped while waiting.
        """
        origin, home = claims[0].origin, claims[0].home
        quorum = min(write_quorum, len(self.replicas.all))
        commits = [
            Commit(claim.seq, claim.entry, delta)
            for claim, delta in zip(claims, deltas, strict=True)
        ]

        def write(replica: Replica) -> list[bool]:
            store, settle = replica.job(job), replica.name == home
            if notes:
                record_notes.keep(store, origin, notes)
            new = variant.commit(store, origin, commits, settle=settle)
            self.crash.at("after-first-ack")
            return new

        acknowledged: dict[str, list[bool]] = {}
        warn_at = time.monotonic() + WRITE_TIMEOUT
        while True:
            pending = [r for r in self.replicas.available() if r.name not in acknowledged]
            if self.crash.armed("between-commits"):
                acknowledged |= self.replicas.ask_all(write, pending[:1])
                self.crash.at("between-commits")
            # Committing to the queue's replica also releases the lease, so write to it last if the
            # quorum is larger than one.
            first = [r for r in pending if quorum == 1 or r.name != home]
            acknowledged |= self.replicas.ask_all(write, first)
            if len(acknowledged) >= quorum - 1:
                acknowledged |= self.replicas.ask_all(write, [r for r in pending if r not in first])
            if len(acknowledged) >= quorum:
                self.crash.at("before-ack-handled")
                self.note.write(job, "")
                return acknowledged.get(home) or next(iter(acknowledged.values()))
            if self.stopping():
                raise ShutdownRequested
            if time.monotonic() > warn_at:
                reason = (
                    f"{len(acknowledged)} of {plural(len(self.replicas.all), 'replica')} "
                    f"acknowledged {plural(len(commits), 'split')} from {origin}, but the write "
                    f"quorum is {quorum}"
                )
                for name, trouble in self.replicas.failure_reasons().items():
                    reason += f"; replica {name}: {trouble}"
                log.warning("%s: %s", job, reason)
                self.note.write(job, reason)
                warn_at = time.monotonic() + WRITE_TIMEOUT
            time.sleep(RETRY_SECONDS)


class WaitNote:
    """Tells the driver why a worker is waiting. ``jobs`` is the host's jobs directory."""

    def __init__(self, jobs: Path, worker: str) -> None:
        self._jobs, self._worker = jobs, worker
        self._written: dict[str, tuple[str, float]] = {}  # job -> reason, monotonic seconds

    def write(self, job: str, reason: str) -> None:
        """Record why the worker is waiting. Pass an empty ``reason`` when the wait is over."""
        known, at = self._written.get(job, ("", 0.0))
        if reason == known and (not reason or time.monotonic() - at < REPEAT_SECONDS):
            return
        if reason:
            self._written[job] = reason, time.monotonic()
        else:
            del self._written[job]
        with suppress(OSError):  # a full disk must not stop the worker
            JobFolder(self._jobs / job).write_wait(self._worker, reason)
