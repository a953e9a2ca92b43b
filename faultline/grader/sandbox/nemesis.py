"""Inject faults while a submission runs, besides those that its client asks its workers for.

They hit at moments that depend on the submission's progress and not on the clock, so that each run
meets them.

Some faults ask for more than right counts: a straggler's file must be taken over, and Redis needs
the submission's own checkpoints.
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

#: Number of unread files at which the last worker is killed: others soon find nothing to read.
LAST = 24
#: Seconds that others have to take over a stopped worker's file, once all files are read.
STOPPED_SECONDS = 30.0
#: Seconds for which the work is held until the submission makes a checkpoint.
CHECKPOINT_SECONDS = 8.0
NO_TAKEOVER = "The straggler's file was not taken over"


class Nemesis:
    """Injects one kind of fault, after parts of the files that depend on the seed.

    ``unmet`` is that of `Outcome`.
    """

    def __init__(self, fault: str, redis: RedisService, writes: Writes, seed: int) -> None:
        self._break = {"slow": self._stop, "crash": self._kill, "redis": self._kill_redis}.get(
            fault
        )
        self._redis, self._writes = redis, writes
        rng = random.Random(seed)  # noqa: S311
        # Parts of the files that are still unread when a fault hits.
        parts = {"slow": 1, "crash": 1, "redis": 2}.get(fault, 0)
        self._parts = sorted((rng.uniform(0.4, 1) for _ in range(parts)), reverse=True)
        self._parts += [0.0] if fault == "crash" else []
        self._files = 0
        self._began = time.monotonic()
        self._done: list[str] = []
        self._stopped: psutil.Process | None = None
        self._unread_at = 0.0
        self._had_pending = False
        #: Checkpoints so far of each start of Redis, but for those from before the work.
        self._saves: dict[str, int] = {}
        self._has_saved, self._waited = False, 0.0
        self._unmet: list[str] = []

    @property
    def done(self) -> list[str]:
        """Its faults, with the times; MISSED if there was no moment for any."""
        return self._done or ([MISSED] if self._break else [])

    @property
    def unmet(self) -> list[str]:
        if self._waited < CHECKPOINT_SECONDS or self._has_saved:
            return self._unmet
        return [
            "The submission never saved a checkpoint with BGSAVE. The grader paused the job for "
            f"{CHECKPOINT_SECONDS:g} s to wait for one."
        ]

    def look(self, client: int) -> None:
        """Inject a fault if there is a moment for it; to be called often.

        ``client`` is the parent process of the workers. Raises RedisError.
        """
        if not self._break:
            return
        # In this order: a checkpoint after the last file is none during the work.
        saves = self._redis.saves() if self._break == self._kill_redis else None
        entries = self._redis.entries()
        self._files = max(self._files, entries.left)
        self._had_pending |= bool(entries.pending)
        if self._stopped:
            self._follow_straggler(self._stopped, client, entries)
        if saves and self._is_under_way(entries):
            self._note_saves(*saves)
        if not self._parts or not self._comes(max(self._parts[0] * self._files, LAST)):
            return
        if self._break(client):
            self._parts.pop(0)

    def _comes(self, unread: float) -> bool:
        """Wait until so few files are unread, if that is near."""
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
        """Tell if some files are read and some are left. With NOACK, none is ever pending."""
        return bool(entries.pending) or 0 < entries.unread < self._files

    def _note(self, text: str) -> None:
        self._done.append(f"{time.monotonic() - self._began:.1f} s: {text}")

    def _kill(self, client: int) -> bool:
        if found := self._writes.stop_in_commit(client, later=bool(self._done)):
            found.worker.kill()
            self._note(f"worker {found.worker.pid} killed after sending {found.command}")
        return bool(found)

    def _kill_redis(self, client: int) -> bool:
        """Kill Redis. If the submission makes checkpoints, one of them may come at any moment:
        then Redis comes back as it was in the middle of a commit."""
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
                    note += f" and rolled back to just after a worker's {found.command}"
                self._note(note)
        return bool(found)

    def _note_saves(self, start: str, saves: int) -> None:
        self._has_saved |= saves > self._saves.setdefault(start, 0 if self._saves else saves)

    def _await_checkpoint(self) -> None:
        """Hold the work until the submission makes a checkpoint: a short job would need none."""
        with self._writes.hold():
            while not self._has_saved and self._waited < CHECKPOINT_SECONDS:
                began = time.monotonic()
                time.sleep(10 * POLL_SECONDS)
                self._note_saves(*self._redis.saves())
                self._waited += time.monotonic() - began

    def _lose_work(self, stopped: Stopped) -> None:
        """Make a checkpoint, and wait until it lacks a file that was done, for a limited time.

        It also lacks the stopped worker's next write: after the restart that would complete the
        commit.
        """
        saved, left = -1.0, 0
        until = time.monotonic() + 2 * HOLD_SECONDS
        while time.monotonic() < until:
            if self._redis.checkpoint() != saved:  # the client makes checkpoints, too
                with suppress(ResponseError):  # it is making one
                    self._redis.client.save()
                    saved, left = self._redis.checkpoint(), self._redis.entries().left
                    self._writes.step(stopped)
            elif self._redis.entries().left < left:
                return
            time.sleep(POLL_SECONDS)

    def _stop(self, client: int) -> bool:
        """Stop a worker that has just got an entry, until others have done all."""
        workers = by_port(client)
        until = time.monotonic() + 2 * HOLD_SECONDS
        while time.monotonic() < until:  # in each turn, a worker comes to its next write
            with self._writes.hold():
                held: dict[str, str] = {}
                while not held and time.monotonic() < until:
                    time.sleep(POLL_SECONDS)
                    held = {
                        port: name for port, name in self._writes.held().items() if port in workers
                    }
                asking = [port for port, name in held.items() if name == "xreadgroup"]
                # If fewer entries are unread, Redis may have none for this worker.
                if asking and self._redis.entries().unread >= len(asking):
                    self._stopped, self._unread_at = workers[asking[0]], time.monotonic()
                    self._stopped.suspend()
                    self._note(f"worker {self._stopped.pid} paused until the other workers finish")
                    return True
        return False

    def _follow_straggler(self, straggler: psutil.Process, client: int, entries: Entries) -> None:
        """Resume the stopped worker once others have done its file, or never will."""
        now = time.monotonic()
        if entries.unread:
            self._unread_at = now
        others = set(psutil.Process(client).children(recursive=True)) - {straggler}
        has_others = any(other.status() != psutil.STATUS_ZOMBIE for other in others)
        if entries.left and has_others and now < self._unread_at + STOPPED_SECONDS:
            return
        # Its entry has been idle for longer than any other could be.
        idle_ms = 1000 * (now - self._unread_at) - 1
        if not self._had_pending:
            self._unmet = [f"{NO_TAKEOVER}. No entry was ever pending, which happens with NOACK."]
        elif any(entry["time_since_delivered"] >= idle_ms for entry in self._redis.pending()):
            when = (
                f"within {STOPPED_SECONDS:g} s" if has_others else "before the other workers exited"
            )
            hint = "" if entries.claims else " No worker called XAUTOCLAIM."
            self._unmet = [f"{NO_TAKEOVER} {when}.{hint}"]
        self._stopped = None
        with suppress(psutil.NoSuchProcess):
            straggler.resume()
