"""Detect whether a submission is making progress or is stuck."""

from __future__ import annotations

from contextlib import suppress

import psutil

from faultline.course.grader.sandbox import load
from faultline.course.grader.sandbox.redis_service import Entries
from faultline.course.grader.sandbox.sandbox_messages import TIMED_OUT
from faultline.course.grader.sandbox.user_processes import select, survey, workers

#: A run is aborted after GONE_SECONDS of inactivity if no workers are left, or after QUIET_SECONDS
#: if they are all waiting. QUIET_SECONDS must be longer than the workers' leases.
GONE_SECONDS, QUIET_SECONDS = 10.0, 90.0
#: If the workers died from an exception, the grader's own client is given only this long.
RAISED_SECONDS = 1.0
#: The workers are livelocked if no entry is added or acknowledged for this many seconds, while one
#: entry is redelivered this many times (three times per worker).
LIVELOCK_SECONDS, LIVELOCK_DELIVERIES = 10.0, 24
#: A submission is still working if it made progress within this fraction of the timeout, or within
#: this many seconds, whichever is longer.
RECENT, RECENT_SECONDS = 0.25, 2.0
#: A worker is considered to be counting if it uses this much CPU time with fewer than this many
#: voluntary context switches per CPU second. A worker that is only polling Redis blocks more often.
COUNTING_SECONDS, COUNTING_WAITS = 0.2, 200


class Activity:
    """Follows the stream and the workers' CPU usage from one poll to the next.

    Set ``only_waits`` if the client process does no counting itself.
    """

    def __init__(self, client: int, seconds: float, *, only_waits: bool) -> None:
        self._client = client
        self._only_waits = only_waits
        self._recent = max(RECENT * seconds, RECENT_SECONDS)
        self._had_workers = False
        self._entries, self._changes = Entries(), 0
        #: Each process's CPU seconds and voluntary context switches when progress was last seen.
        self._used: dict[psutil.Process, tuple[float, int]] = {}
        self._progress = self._sign = self._moved = load.now()
        self._deliveries = 0

    def poll(
        self,
        of: list[psutil.Process],
        entries: Entries,
        changes: int,
        deliveries: int = 0,
        *,
        has_raised: bool = False,
    ) -> str:
        """Return why the submission is stuck, or "" if it may still finish.

        ``changes`` is the number of changes in Redis since the last checkpoint. ``deliveries`` is
        the highest delivery count of any pending entry. ``has_raised`` is true if the submission
        has printed a traceback.
        """
        now = load.now()
        at_work = workers(of, self._client if self._only_waits else 0)
        alive = [process for process in at_work if process.pid != self._client]
        with suppress(psutil.Error):  # children() also lists workers that are now zombies
            self._had_workers |= bool(alive or psutil.Process(self._client).children())
        used = survey(at_work, _usage)
        # A checkpoint between two polls resets the change counter, so check the entries too.
        has_fewer = entries.group and entries.left < self._entries.left
        if has_fewer or changes not in (0, self._changes) or self._has_counted(used):
            self._progress = self._sign = now
            self._used = used
        elif entries != self._entries or select(at_work, _is_suspended):
            self._sign = now
        if (entries.pending, entries.unread) != (self._entries.pending, self._entries.unread):
            self._moved, self._deliveries = now, deliveries
        self._entries, self._changes = entries, changes
        if (
            now > self._moved + LIVELOCK_SECONDS
            and deliveries > self._deliveries + LIVELOCK_DELIVERIES
        ):
            return f"The workers made no progress for {LIVELOCK_SECONDS:g} s."
        if self.idle_seconds > QUIET_SECONDS:
            return f"{TIMED_OUT} {QUIET_SECONDS:g} s after the last file was processed."
        if self._had_workers and not alive:
            has_files = entries.left or not entries.group
            is_hopeless = has_files and self._only_waits
            # A submission's own client may count files itself, or start new workers.
            patience = RAISED_SECONDS if is_hopeless and has_raised else GONE_SECONDS
            if (is_hopeless or has_raised) and now > self._sign + patience:
                unfinished = "there were still files to count" if has_files else "the client waited"
                return f"All workers exited while {unfinished}."
        if now > self._sign + QUIET_SECONDS:
            return f"No file was read, counted or claimed for {QUIET_SECONDS:g} s."
        return ""

    def _has_counted(self, used: dict[psutil.Process, tuple[float, int]]) -> bool:
        for process, (cpu, waits) in used.items():
            cpu_before, waits_before = self._used.get(process, (0.0, 0))
            seconds = cpu - cpu_before
            if seconds > COUNTING_SECONDS and waits - waits_before < COUNTING_WAITS * seconds:
                return True
        return False

    @property
    def idle_seconds(self) -> float:
        """How long the workers have been idle, or 0 if there is still work in the stream."""
        if self._entries.left or not self._entries.group:
            return 0.0
        return load.now() - max(self._progress, self._moved)

    @property
    def at_work(self) -> bool:
        """Whether the submission has recently counted words or written to Redis."""
        return load.now() < self._progress + self._recent


def _usage(process: psutil.Process) -> tuple[float, int]:
    cpu = process.cpu_times()
    return cpu.user + cpu.system, process.num_ctx_switches().voluntary


def _is_suspended(process: psutil.Process) -> bool:
    return process.status() == psutil.STATUS_STOPPED
