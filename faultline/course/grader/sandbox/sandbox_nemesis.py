"""Inject real faults into a running submission, on top of the faults it simulates itself.

Faults are triggered by the submission's progress rather than by the clock, so they hit fast and
slow submissions alike.

Some tests have extra requirements besides correct counts: a straggler's file must be taken over by
another worker, or the submission must save its own Redis checkpoints.
"""

from __future__ import annotations

import random
import time
from contextlib import suppress
from signal import SIGKILL

import psutil
from redis.exceptions import ResponseError

from faultline.course.grader.sandbox import load
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS
from faultline.course.grader.sandbox.paused_writes import (
    GET_ENTRY,
    HOLD_SECONDS,
    POLL_SECONDS,
    Stopped,
    Writes,
)
from faultline.course.grader.sandbox.redis_service import Entries, RedisService
from faultline.course.grader.sandbox.sandbox_messages import MISSED, MISSED_COMMIT
from faultline.course.grader.sandbox.user_processes import descendants, is_alive, resume
from faultline_common.waiting import attempts

#: The final kill happens when this many files are unread, just before the workers run out of work.
LAST = 24
#: How long the workers have to take over a straggler's file once all files have been read.
STOPPED_SECONDS = 30.0
NO_TAKEOVER = "The straggler's file was not taken over"
#: How long to pause the job while waiting for the submission to save a checkpoint.
CHECKPOINT_SECONDS = 8.0


class Nemesis:
    """Injects one kind of fault at random points in the job, determined by the seed.

    See `Outcome` for the meaning of ``unmet`` and ``abandoned``.
    """

    def __init__(self, fault: str, redis: RedisService, writes: Writes, seed: int) -> None:
        self._fault, self._redis, self._writes = fault, redis, writes
        self._rollback = _Rollback(redis, writes)
        rng = random.Random(seed)  # noqa: S311
        part, other = rng.uniform(0.4, 1), rng.uniform(0.4, 1)
        #: The remaining faults, each with the fraction of files that should still be unread.
        self._plan = {
            "crash": [(part, self._kill_reader), (part, self._kill_writer), (0.0, self._kill_last)],
            "slow": [(part, self._stop)],
            "stream": [(1.0, self._kill_reader)],
            "redis": [(max(part, other), self._kill_redis), (min(part, other), self._kill_redis)],
        }.get(fault, [])
        self.abandoned = 0
        self._files = 0
        self._began = time.monotonic()
        self._done: list[str] = []
        self._stopped: psutil.Process | None = None
        self._unread_at = self._waiting_since = 0.0
        self._had_pending = False
        self._unmet: list[str] = []

    @property
    def done(self) -> list[str]:
        """The injected faults with their times, and a note if an essential one is missing."""
        return [*self._done, self.missed] if self.missed else self._done

    @property
    def missed(self) -> str:
        """A note if an essential fault has not been injected yet, and otherwise ""."""
        if not self._done:
            return MISSED if self._plan else ""
        if any(inject == self._kill_writer for _, inject in self._plan):
            return MISSED_COMMIT
        return ""

    @property
    def lacks_checkpoint(self) -> bool:
        return bool(self._rollback.unmet)

    @property
    def unmet(self) -> list[str]:
        return self._unmet + self._rollback.unmet

    def poll(self, client: int) -> None:
        """Inject the next fault if it is due. Call this frequently.

        ``client`` is the PID of the workers' parent process.

        Raises RedisError if a Redis command fails.
        """
        if not LAB_TESTS[self._fault].injects_faults:
            return
        # Read the saves first, so that a checkpoint taken after the last file does not count.
        saves = self._redis.saves() if self._fault == "redis" else None
        entries = self._redis.entries()
        self._files = max(self._files, entries.left)
        self._had_pending |= bool(entries.pending)
        if self._stopped:
            self._follow_straggler(self._stopped, client, entries)
        if saves and self._is_under_way(entries):
            self._rollback.note_saves(*saves)
        while self._plan:
            part, inject = self._plan[0]
            # Workers can drain a stream as fast as its files arrive, so be ready before they do.
            is_due = self._fault == "stream" or self._is_due(max(part * self._files, LAST))
            if not is_due or not inject(client):
                return
            self._plan.pop(0)

    def _is_due(self, unread: float) -> bool:
        """Return whether it is time to inject the next fault.

        The fault is due once the number of unread files drops to ``unread``. If the job is close to
        that point, this waits briefly for it to get there.
        """
        for _ in attempts(HOLD_SECONDS, 4 * POLL_SECONDS):
            entries = self._redis.entries()
            if entries.unread <= unread:
                return bool(entries.unread) and self._is_under_way(entries)
            if entries.unread > unread + self._files / 4:
                return False
        return False

    def _is_under_way(self, entries: Entries) -> bool:
        """Return whether the job is in progress.

        Entries read with NOACK never become pending, so a partly read stream also counts as a job
        in progress.
        """
        return bool(entries.pending) or 0 < entries.unread < self._files

    def _note(self, text: str) -> None:
        self._done.append(f"{time.monotonic() - self._began:.1f} s: {text}")

    def _kill_reader(self, client: int) -> bool:
        """Kill a worker that holds an entry, so that another worker has to take it over."""
        if found := self._writes.stop_with_entry(client):
            found.worker.kill()
            self.abandoned += 1
            self._note(f"worker {found.worker.pid} killed after reading an entry")
        return bool(found)

    def _kill_writer(self, client: int) -> bool:
        """Kill a worker after the first command of its commit."""
        if found := self._writes.stop_in_commit(client):
            self._kill(found)
        return bool(found)

    def _kill_last(self, client: int) -> bool:
        """Kill a worker after the second command of its commit, or a reader if there is none."""
        if not (found := self._writes.stop_in_commit(client)):
            return False
        second = self._writes.step(found)
        if not second or second.command.lower() in GET_ENTRY:
            return self._kill_reader(client)  # this also resumes the stopped worker
        self._kill(second)
        return True

    def _kill(self, stopped: Stopped) -> None:
        stopped.worker.kill()
        self._note(f"worker {stopped.worker.pid} killed after sending {stopped.command}")

    def _kill_redis(self, client: int) -> bool:
        if note := self._rollback.kill_redis(client, later=bool(self._done)):
            self._note(note)
        return bool(note)

    def _stop(self, client: int) -> bool:
        """Create a straggler by pausing a worker just as it receives a file to count."""
        if found := self._writes.stop_with_entry(client):
            self._stopped, self._unread_at = found.worker, time.monotonic()
            self._waiting_since = load.now()
            self._note(f"worker {found.worker.pid} paused until the other workers finish")
        return bool(found)

    def _follow_straggler(self, straggler: psutil.Process, client: int, entries: Entries) -> None:
        """Resume the paused worker once the other workers have had a chance to take over.

        If none of them took over its file, record this as an unmet requirement.
        """
        now = time.monotonic()
        if entries.unread:
            self._unread_at, self._waiting_since = now, load.now()
        has_others = any(map(is_alive, descendants(client) - {straggler}))
        if entries.left and has_others and load.now() < self._waiting_since + STOPPED_SECONDS:
            return
        # Only the straggler's entry can have been idle for this long.
        idle_ms = 1000 * (now - self._unread_at) - 1
        if not self._had_pending:
            self._unmet = [f"{NO_TAKEOVER}. No entry was ever pending, probably because of NOACK."]
        elif any(entry["time_since_delivered"] >= idle_ms for entry in self._redis.pending()):
            when = (
                f"within {STOPPED_SECONDS:g} s" if has_others else "before the other workers exited"
            )
            hint = "" if entries.claims else " No worker called XAUTOCLAIM."
            self._unmet = [f"{NO_TAKEOVER} {when}.{hint}"]
        self._stopped = None
        resume([straggler])


class _Rollback:
    """Kills Redis so that it restarts from a checkpoint taken at the worst possible moment."""

    def __init__(self, redis: RedisService, writes: Writes) -> None:
        self._redis, self._writes = redis, writes
        #: For each Redis run ID, the number of saves to ignore because they preceded the job.
        self._saves: dict[str, int] = {}
        self._has_saved, self._waited = False, 0.0

    @property
    def unmet(self) -> list[str]:
        if self._waited < CHECKPOINT_SECONDS or self._has_saved:
            return []
        return [
            "The submission never saved a checkpoint with BGSAVE. The grader paused the job for "
            f"{CHECKPOINT_SECONDS:g} s to wait for one."
        ]

    def kill_redis(self, client: int, *, later: bool) -> str:
        """Kill Redis during a commit. Describe the fault, or return "" if nobody is committing.

        If the submission saves checkpoints, Redis restarts from a checkpoint taken during that
        commit. This is a fair test, because the submission could have saved one at the same moment.
        If ``later`` is true, the worker is first allowed to send one more command.
        """
        with self._redis.lock:  # the client restarts Redis, too
            self._await_checkpoint()
            if not (found := self._writes.stop_in_commit(client)):
                return ""
            paused = [found.worker]
            try:
                if later:
                    found = self._writes.step(found) or found
                if self._has_saved:
                    # The rollback makes this worker's entry pending again after it has moved on.
                    if reader := self._writes.stop_with_entry(client, skip=found.worker):
                        paused.append(reader.worker)
                    parent = psutil.Process(client)
                    paused.append(parent)
                    parent.suspend()  # its next checkpoint would overwrite ours
                    self._lose_work(found, reader)
                self._redis.restart(SIGKILL)
            finally:
                resume(paused)
        if self._has_saved:
            return f"Redis killed and rolled back to just after a worker sent {found.command}"
        return "Redis killed"

    def note_saves(self, start: str, saves: int) -> None:
        self._has_saved |= saves > self._saves.setdefault(start, 0 if self._saves else saves)

    def _await_checkpoint(self) -> None:
        """Pause the job while waiting for the submission to save a checkpoint.

        Otherwise, the job could finish before its first checkpoint.
        """
        with self._writes.hold():
            while not self._has_saved and self._waited < CHECKPOINT_SECONDS:
                began = load.now()
                time.sleep(10 * POLL_SECONDS)
                self.note_saves(*self._redis.saves())
                self._waited += load.now() - began

    def _lose_work(self, writer: Stopped, reader: Stopped | None) -> None:
        """Make sure that some work will be lost when Redis is killed.

        This saves a checkpoint, then waits briefly for another file to be counted. Each paused
        worker is also allowed to send its next write now. Otherwise, that write would arrive after
        Redis restarts and complete the commit that we want to interrupt.

        The writer goes last, so that any checkpoint that the submission saves in the meantime also
        contains the unfinished commit.
        """
        saved, left = -1.0, 0
        for _ in attempts(2 * HOLD_SECONDS, POLL_SECONDS):
            if self._redis.checkpoint() != saved:  # any process can save a checkpoint
                with suppress(ResponseError):  # a save is already in progress
                    self._redis.client.save()
                    saved, left = self._redis.checkpoint(), self._redis.entries().left
                    if reader:
                        self._writes.step(reader)
            elif self._redis.entries().left < left:
                break
        self._writes.step(writer)
