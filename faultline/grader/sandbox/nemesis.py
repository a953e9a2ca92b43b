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

from faultline.grader.sandbox.redis_service import Entries, RedisService
from faultline.grader.sandbox.task import MISSED
from faultline.grader.sandbox.writes import HOLD_SECONDS, POLL_SECONDS, Stopped, Writes, by_port

#: The final kill happens when this many files are unread, just before the workers run out of work.
LAST = 24
#: How long the workers have to take over a straggler's file once all files have been read.
STOPPED_SECONDS = 30.0
#: How long to pause the job while waiting for the submission to save a checkpoint.
CHECKPOINT_SECONDS = 8.0
NO_TAKEOVER = "The straggler's file was not taken over"


class Nemesis:
    """Injects one kind of fault at random points in the job, determined by the seed.

    See `Outcome` for the meaning of ``unmet``.
    """

    def __init__(self, fault: str, redis: RedisService, writes: Writes, seed: int) -> None:
        self._break = {"slow": self._stop, "crash": self._kill, "redis": self._kill_redis}.get(
            fault
        )
        self._redis, self._writes = redis, writes
        rng = random.Random(seed)  # noqa: S311
        # The fraction of files that should still be unread when each fault is injected.
        parts = {"slow": 1, "crash": 1, "redis": 2}.get(fault, 0)
        self._parts = sorted((rng.uniform(0.4, 1) for _ in range(parts)), reverse=True)
        self._parts += [0.0] if fault == "crash" else []
        self._files = 0
        self._began = time.monotonic()
        self._done: list[str] = []
        self._stopped: psutil.Process | None = None
        self._unread_at = 0.0
        self._had_pending = False
        #: For each Redis run ID, the number of saves to ignore because they preceded the job.
        self._saves: dict[str, int] = {}
        self._has_saved, self._waited = False, 0.0
        self._unmet: list[str] = []

    @property
    def done(self) -> list[str]:
        """The injected faults with their times, or [MISSED] if none could be injected."""
        return self._done or ([MISSED] if self._break else [])

    @property
    def unmet(self) -> list[str]:
        if self._waited < CHECKPOINT_SECONDS or self._has_saved:
            return self._unmet
        return [
            "The submission never saved a checkpoint with BGSAVE. The grader paused the job for "
            f"{CHECKPOINT_SECONDS:g} s to wait for one."
        ]

    def poll(self, client: int) -> None:
        """Inject the next fault if it is due. Call this frequently.

        ``client`` is the PID of the workers' parent process.

        Raises RedisError if a Redis command fails.
        """
        if not self._break:
            return
        # Read the saves first, so that a checkpoint taken after the last file does not count.
        saves = self._redis.saves() if self._break == self._kill_redis else None
        entries = self._redis.entries()
        self._files = max(self._files, entries.left)
        self._had_pending |= bool(entries.pending)
        if self._stopped:
            self._follow_straggler(self._stopped, client, entries)
        if saves and self._is_under_way(entries):
            self._note_saves(*saves)
        if not self._parts or not self._is_due(max(self._parts[0] * self._files, LAST)):
            return
        if self._break(client):
            self._parts.pop(0)

    def _is_due(self, unread: float) -> bool:
        """Return whether it is time to inject the next fault.

        The fault is due once the number of unread files drops to ``unread``. If the job is close to
        that point, this waits briefly for it to get there.
        """
        until = time.monotonic() + HOLD_SECONDS
        while time.monotonic() < until:
            entries = self._redis.entries()
            if entries.unread <= unread:
                return bool(entries.unread) and self._is_under_way(entries)
            if entries.unread > unread + self._files / 4:
                return False
            time.sleep(4 * POLL_SECONDS)
        return False

    def _is_under_way(self, entries: Entries) -> bool:
        """Return whether the job is in progress.

        Entries read with NOACK never become pending, so a partly read stream also counts as a job
        in progress.
        """
        return bool(entries.pending) or 0 < entries.unread < self._files

    def _note(self, text: str) -> None:
        self._done.append(f"{time.monotonic() - self._began:.1f} s: {text}")

    def _kill(self, client: int) -> bool:
        if found := self._writes.stop_in_commit(client, later=bool(self._done)):
            found.worker.kill()
            self._note(f"worker {found.worker.pid} killed after sending {found.command}")
        return bool(found)

    def _kill_redis(self, client: int) -> bool:
        """Kill Redis in the middle of a worker's commit.

        If the submission saves checkpoints, Redis restarts from a checkpoint taken during that
        commit. This is a fair test, because the submission could have saved one at the same moment.
        """
        with self._redis.lock:  # the client restarts Redis, too
            self._await_checkpoint()
            if found := self._writes.stop_in_commit(client, later=bool(self._done)):
                try:
                    if self._has_saved:
                        self._lose_work(found)
                    self._redis.restart(SIGKILL)
                finally:
                    found.worker.resume()
                note = "Redis killed"
                if self._has_saved:
                    note += f" and rolled back to just after a worker sent {found.command}"
                self._note(note)
        return bool(found)

    def _note_saves(self, start: str, saves: int) -> None:
        self._has_saved |= saves > self._saves.setdefault(start, 0 if self._saves else saves)

    def _await_checkpoint(self) -> None:
        """Pause the job while waiting for the submission to save a checkpoint.

        Otherwise, the job could finish before its first checkpoint.
        """
        with self._writes.hold():
            while not self._has_saved and self._waited < CHECKPOINT_SECONDS:
                began = time.monotonic()
                time.sleep(10 * POLL_SECONDS)
                self._note_saves(*self._redis.saves())
                self._waited += time.monotonic() - began

    def _lose_work(self, stopped: Stopped) -> None:
        """Make sure that some work will be lost when Redis is killed.

        This saves a checkpoint, then waits briefly for another file to be counted. The paused
        worker is also allowed to send its next write now. Otherwise, that write would arrive after
        Redis restarts and complete the commit that we want to interrupt.
        """
        saved, left = -1.0, 0
        until = time.monotonic() + 2 * HOLD_SECONDS
        while time.monotonic() < until:
            if self._redis.checkpoint() != saved:  # the client also saves checkpoints
                with suppress(ResponseError):  # a save is already in progress
                    self._redis.client.save()
                    saved, left = self._redis.checkpoint(), self._redis.entries().left
                    self._writes.step(stopped)
            elif self._redis.entries().left < left:
                return
            time.sleep(POLL_SECONDS)

    def _stop(self, client: int) -> bool:
        """Create a straggler by pausing a worker just as it receives a file to count."""
        workers = by_port(client)
        until = time.monotonic() + 2 * HOLD_SECONDS
        while time.monotonic() < until:  # each iteration lets the workers reach their next write
            with self._writes.hold():
                held: dict[str, str] = {}
                while not held and time.monotonic() < until:
                    time.sleep(POLL_SECONDS)
                    held = {
                        port: name for port, name in self._writes.held().items() if port in workers
                    }
                asking = [port for port, name in held.items() if name == "xreadgroup"]
                # With more readers than unread entries, this worker might not receive one.
                if asking and self._redis.entries().unread >= len(asking):
                    self._stopped, self._unread_at = workers[asking[0]], time.monotonic()
                    self._stopped.suspend()
                    self._note(f"worker {self._stopped.pid} paused until the other workers finish")
                    return True
        return False

    def _follow_straggler(self, straggler: psutil.Process, client: int, entries: Entries) -> None:
        """Resume the paused worker once the other workers have had a chance to take over.

        If none of them took over its file, record this as an unmet requirement.
        """
        now = time.monotonic()
        if entries.unread:
            self._unread_at = now
        others = set(psutil.Process(client).children(recursive=True)) - {straggler}
        has_others = any(other.status() != psutil.STATUS_ZOMBIE for other in others)
        if entries.left and has_others and now < self._unread_at + STOPPED_SECONDS:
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
        with suppress(psutil.NoSuchProcess):
            straggler.resume()
