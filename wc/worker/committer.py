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
from wc.jobs.input_findings import RecordNotes
from wc.jobs.job_folder import JobFolder
from wc.replication import record_notes
from wc.worker.commit_variants import Deltas
from wc.worker.crash_points import CrashPoints

log = logging.getLogger(__name__)

#: How long to wait before sending a commit again.
RETRY_SECONDS = 0.1
#: How many seconds to wait for a quorum before logging a warning.
WRITE_TIMEOUT = 5.0
#: How often to rewrite an unchanged reason for waiting, so that it does not expire.
REPEAT_SECONDS = 5.0

#: Sends a commit to one replica, and returns for each split whether it was new there.
Write = Callable[[Replica], list[bool]]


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
        origin = claims[0].origin
        home = claims[0].home
        quorum = min(write_quorum, len(self.replicas.all))
        commits = [
            Commit(claim.seq, claim.entry, delta)
            for claim, delta in zip(claims, deltas, strict=True)
        ]

        def write(replica: Replica) -> list[bool]:
            store = replica.job(job)
            if notes:
                record_notes.keep(store, origin, notes)
            are_new = variant.commit(store, origin, commits, settle=replica.name == home)
            self.crash.at("after-first-ack")
            return are_new

        description = f"{plural(len(commits), 'split')} from {origin}"
        acknowledged = self._write_until_quorum(job, write, home, quorum, description)
        self.crash.at("before-ack-handled")
        self.note.write(job, "")

        if home in acknowledged:
            return acknowledged[home]
        return next(iter(acknowledged.values()))

    def _write_until_quorum(
        self, job: str, write: Write, home: str, quorum: int, description: str
    ) -> dict[str, list[bool]]:
        """Keep sending a commit until ``quorum`` replicas have it, and return their replies."""
        acknowledged: dict[str, list[bool]] = {}
        warn_at = time.monotonic() + WRITE_TIMEOUT
        while True:
            self._write_to_the_rest(write, home, quorum, acknowledged)
            if len(acknowledged) >= quorum:
                return acknowledged
            if self.stopping():
                raise ShutdownRequested

            if time.monotonic() > warn_at:
                self._report_wait(job, description, len(acknowledged), quorum)
                warn_at = time.monotonic() + WRITE_TIMEOUT
            time.sleep(RETRY_SECONDS)

    def _write_to_the_rest(
        self, write: Write, home: str, quorum: int, acknowledged: dict[str, list[bool]]
    ) -> None:
        """Send a commit to the replicas that are not in ``acknowledged``, and add their replies.

        ``home`` is the replica that holds the queue. A commit on ``home`` also removes the splits
        from the queue, so ``home`` is not asked until the quorum needs at most one more reply.
        """
        available = self.replicas.available()
        pending = [replica for replica in available if replica.name not in acknowledged]
        if self.crash.armed("between-commits"):  # crash when only one replica has the commit
            acknowledged.update(self.replicas.ask_all(write, pending[:1]))
            self.crash.at("between-commits")

        if quorum == 1:  # any reply completes the quorum, so `home` does not have to wait
            acknowledged.update(self.replicas.ask_all(write, pending))
            return

        other_replicas = [replica for replica in pending if replica.name != home]
        acknowledged.update(self.replicas.ask_all(write, other_replicas))

        replies_needed = quorum - len(acknowledged)
        if replies_needed <= 1:
            home_replica = [replica for replica in pending if replica.name == home]
            acknowledged.update(self.replicas.ask_all(write, home_replica))

    def _report_wait(self, job: str, description: str, acknowledgments: int, quorum: int) -> None:
        """Tell the log and the driver why a commit has not reached its quorum."""
        reason = (
            f"{acknowledgments} of {plural(len(self.replicas.all), 'replica')} "
            f"acknowledged {description}, but the write quorum is {quorum}"
        )
        for name, trouble in self.replicas.failure_reasons().items():
            reason += f"; replica {name}: {trouble}"

        log.warning("%s: %s", job, reason)
        self.note.write(job, reason)


class WaitNote:
    """Tells the driver why a worker is waiting. ``jobs`` is the host's jobs directory."""

    def __init__(self, jobs: Path, worker: str) -> None:
        self._jobs = jobs
        self._worker = worker
        self._written: dict[str, tuple[str, float]] = {}  # job -> reason, monotonic seconds

    def write(self, job: str, reason: str) -> None:
        """Record why the worker is waiting. Pass an empty ``reason`` when the wait is over."""
        if self._is_up_to_date(job, reason):
            return

        if reason:
            self._written[job] = (reason, time.monotonic())
        else:
            del self._written[job]
        with suppress(OSError):  # a full disk must not stop the worker
            JobFolder(self._jobs / job).write_wait(self._worker, reason)

    def _is_up_to_date(self, job: str, reason: str) -> bool:
        if job not in self._written:
            return not reason
        written_reason, written_at = self._written[job]
        return reason == written_reason and time.monotonic() - written_at < REPEAT_SECONDS
