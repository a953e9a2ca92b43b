"""Detect whether a submission is making progress or is stuck."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import psutil

from faultline.course.grader.sandbox import load
from faultline.course.grader.sandbox.redis_service import Entries
from faultline.course.grader.sandbox.sandbox_messages import TIMED_OUT
from faultline.course.grader.sandbox.user_processes import select, survey, workers
from faultline.course.lab_contract import QUIET_SECONDS

#: A run is aborted after this long without activity, if no workers are left.
GONE_SECONDS = 10.0
#: If the workers died from an exception, the grader's own client is given only this long.
RAISED_SECONDS = 1.0
#: The workers are livelocked if no entry is added or acknowledged for this many seconds, while one
#: entry is redelivered this many times (three times per worker).
LIVELOCK_SECONDS = 10.0
LIVELOCK_DELIVERIES = 24
#: A submission is still working if it made progress within this fraction of the timeout, or within
#: this many seconds, whichever is longer.
RECENT_FRACTION = 0.25
RECENT_SECONDS = 2.0
#: A worker is considered to be counting if it uses this much CPU time with fewer than this many
#: voluntary context switches per CPU second. A worker that is only polling Redis blocks more often.
COUNTING_SECONDS = 0.2
COUNTING_WAITS = 200


class Usage(NamedTuple):
    """The CPU time of a process, and its number of voluntary context switches."""

    cpu_seconds: float = 0.0
    waits: int = 0


class Activity:
    """Follows the stream and the workers' CPU usage from one poll to the next.

    Set ``only_waits`` if the client process does no counting itself.
    """

    def __init__(self, client: int, seconds: float, *, only_waits: bool) -> None:
        self._client = client
        self._only_waits = only_waits
        self._recent_seconds = max(RECENT_FRACTION * seconds, RECENT_SECONDS)
        self._had_workers = False
        self._entries = Entries()
        self._changes = 0

        now = load.now()
        #: When the submission last counted words or wrote to Redis, and its usage at that time.
        self._progressed_at = now
        self._usage_at_progress: dict[psutil.Process, Usage] = {}
        #: When it last made progress, used the stream, or had a worker that the grader had paused.
        self._active_at = now
        #: When an entry was last added, read or acknowledged, and the delivery count at that time.
        self._stream_moved_at = now
        self._deliveries_at_move = 0

    def poll(
        self,
        processes: list[psutil.Process],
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
        counters = workers(processes, self._client if self._only_waits else 0)
        has_workers = any(process.pid != self._client for process in counters)
        with suppress(psutil.Error):  # children() also lists workers that are now zombies
            self._had_workers |= has_workers or bool(psutil.Process(self._client).children())
        self._observe(counters, entries, changes, deliveries)

        if self._is_livelocked(deliveries):
            return f"The workers made no progress for {LIVELOCK_SECONDS:g} s."
        if self.has_timed_out:
            return f"{TIMED_OUT} {QUIET_SECONDS:g} s after the last file was processed."
        if self._had_workers and not has_workers and self._has_given_up(has_raised=has_raised):
            if self._has_files:
                return "All workers exited while there were still files to count."
            return "All workers exited while the client waited."
        if self._inactive_seconds > QUIET_SECONDS:
            return f"No file was read, counted or claimed for {QUIET_SECONDS:g} s."
        return ""

    def _observe(
        self, counters: list[psutil.Process], entries: Entries, changes: int, deliveries: int
    ) -> None:
        """Compare with the previous poll, and note the time of each kind of activity."""
        now = load.now()
        previous = self._entries
        usage = survey(counters, _usage)

        has_written = changes not in (0, self._changes)
        # A checkpoint between two polls resets the change counter, so check the entries too.
        has_finished_entry = entries.group and entries.left < previous.left
        if has_written or has_finished_entry or self._has_counted(usage):
            self._progressed_at = now
            self._usage_at_progress = usage
            self._active_at = now
        elif entries != previous or select(counters, _is_suspended):
            self._active_at = now

        if entries.pending != previous.pending or entries.unread != previous.unread:
            self._stream_moved_at = now
            self._deliveries_at_move = deliveries

        self._entries = entries
        self._changes = changes

    def _has_counted(self, usage: dict[psutil.Process, Usage]) -> bool:
        """Return whether a process has been computing since the last progress."""
        for process, current in usage.items():
            earlier = self._usage_at_progress.get(process, Usage())
            cpu_seconds = current.cpu_seconds - earlier.cpu_seconds
            waits = current.waits - earlier.waits
            if cpu_seconds > COUNTING_SECONDS and waits < COUNTING_WAITS * cpu_seconds:
                return True
        return False

    def _is_livelocked(self, deliveries: int) -> bool:
        stalled_seconds = load.now() - self._stream_moved_at
        redeliveries = deliveries - self._deliveries_at_move
        return stalled_seconds > LIVELOCK_SECONDS and redeliveries > LIVELOCK_DELIVERIES

    def _has_given_up(self, *, has_raised: bool) -> bool:
        """Return whether a submission whose workers have all exited can no longer finish."""
        if self._only_waits and self._has_files:
            patience = RAISED_SECONDS if has_raised else GONE_SECONDS
            return self._inactive_seconds > patience

        # A submission's own client may count files itself, or start new workers.
        return has_raised and self._inactive_seconds > GONE_SECONDS

    @property
    def _has_files(self) -> bool:
        return bool(self._entries.left) or not self._entries.group

    @property
    def _inactive_seconds(self) -> float:
        return load.now() - self._active_at

    @property
    def idle_seconds(self) -> float:
        """How long the workers have been idle, or 0 if there is still work in the stream."""
        if self._has_files:
            return 0.0
        return load.now() - max(self._progressed_at, self._stream_moved_at)

    @property
    def has_timed_out(self) -> bool:
        """Whether the client should long since have noticed that the job is done."""
        return self.idle_seconds > QUIET_SECONDS

    @property
    def at_work(self) -> bool:
        """Whether the submission has recently counted words or written to Redis."""
        return load.now() < self._progressed_at + self._recent_seconds


def _usage(process: psutil.Process) -> Usage:
    cpu = process.cpu_times()
    return Usage(cpu.user + cpu.system, process.num_ctx_switches().voluntary)


def _is_suspended(process: psutil.Process) -> bool:
    return process.status() == psutil.STATUS_STOPPED
