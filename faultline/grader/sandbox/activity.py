"""A submission's processes: their memory, and the signs that they still make progress."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import psutil

from faultline.grader.sandbox.redis_service import Entries
from faultline.grader.sandbox.task import TIMED_OUT

#: Folder of the programs that replace those of the machine: whoever runs them is no worker.
PROGRAMS = str(Path(__file__).with_name("bin"))
#: Seconds without a sign of life after which a run is over: if no worker is left, and if all wait.
#: The second is longer than workers leave entries to each other.
GONE_SECONDS, QUIET_SECONDS = 10.0, 90.0
#: Workers go in circles if in so many seconds without a new or acknowledged entry, Redis hands one
#: out so many times: thrice to each worker.
CIRCLE_SECONDS, CIRCLE_DELIVERIES = 10.0, 24
#: Part of the time limit, and minimum seconds, in which a submission at work shows progress.
RECENT, RECENT_SECONDS = 0.25, 2.0
#: Seconds of CPU time that show that a worker counts, and its maximum number of waits for each of
#: them: whoever asks Redis for work again and again waits for each answer.
COUNTING_SECONDS, COUNTING_WAITS = 0.2, 200


def processes(user: int) -> list[psutil.Process]:
    """Return the processes of a user that have not ended."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if process.uids().real == user and process.status() != psutil.STATUS_ZOMBIE:
                found.append(process)
    return found


def memory(of: list[psutil.Process]) -> int:
    """Return the memory of processes, bytes; each has its part of what they share."""
    total = 0
    for process in of:
        with suppress(psutil.Error):
            total += process.memory_full_info().pss
    return total


def workers(of: list[psutil.Process], client: int) -> list[psutil.Process]:
    """Return the processes that may count: neither the client nor a replaced program."""
    found = []
    for process in of:
        with suppress(psutil.Error):
            if process.pid != client and PROGRAMS not in " ".join(process.cmdline()):
                found.append(process)
    return found


class Activity:
    """Tells whether a submission makes progress, and whether it ever will.

    ``only_waits`` says that the client itself counts nothing.
    """

    def __init__(self, client: int, seconds: float, *, only_waits: bool) -> None:
        self._client = client
        self._only_waits = only_waits
        self._recent = max(RECENT * seconds, RECENT_SECONDS)
        self._had_workers = False
        self._entries, self._changes = Entries(0, 0, False, 0), 0
        #: Seconds of CPU time and number of waits of each process, when it last made progress.
        self._used: dict[int, tuple[float, int]] = {}
        self._progress = self._sign = self._moved = time.monotonic()
        self._deliveries = 0

    def look(
        self, of: list[psutil.Process], entries: Entries, changes: int, deliveries: int = 0
    ) -> str:
        """Return the reason why the submission will never end, or "" if it may.

        ``changes`` is Redis' number of changes since its last checkpoint; ``deliveries``, how often
        it has handed out a pending entry, at most.
        """
        now = time.monotonic()
        at_work = workers(of, self._client if self._only_waits else 0)
        with suppress(psutil.Error):  # one that has ended is still its child
            self._had_workers |= bool(at_work or psutil.Process(self._client).children())
        used = _used(at_work)
        # A checkpoint between two looks hides changes, but not that entries were acknowledged.
        has_fewer = entries.group and entries.left < self._entries.left
        if has_fewer or changes not in (0, self._changes) or self._has_counted(used):
            self._progress = self._sign = now
            self._used = used
        elif entries != self._entries or _is_stopped(at_work):
            self._sign = now
        if (entries.pending, entries.unread) != (self._entries.pending, self._entries.unread):
            self._moved, self._deliveries = now, deliveries
        self._entries, self._changes = entries, changes
        if now > self._moved + CIRCLE_SECONDS and deliveries > self._deliveries + CIRCLE_DELIVERIES:
            return f"The workers made no progress for {CIRCLE_SECONDS:g} s."
        if self.idle_seconds > QUIET_SECONDS:
            return f"{TIMED_OUT} {QUIET_SECONDS:g} s after the last file was processed."
        if (
            self._only_waits
            and self._had_workers
            and not at_work
            and (entries.left or not entries.group)
            and now > self._sign + GONE_SECONDS
        ):
            return "All workers exited while there were still files to count."
        if now > self._sign + QUIET_SECONDS:
            return f"No file was read, counted or claimed for {QUIET_SECONDS:g} s."
        return ""

    def _has_counted(self, used: dict[int, tuple[float, int]]) -> bool:
        for pid, (cpu, waits) in used.items():
            cpu_before, waits_before = self._used.get(pid, (0.0, 0))
            seconds = cpu - cpu_before
            if seconds > COUNTING_SECONDS and waits - waits_before < COUNTING_WAITS * seconds:
                return True
        return False

    @property
    def idle_seconds(self) -> float:
        """The time for which no entry has been left, and nobody has counted or written."""
        if self._entries.left or not self._entries.group:
            return 0.0
        return time.monotonic() - max(self._progress, self._moved)

    @property
    def at_work(self) -> bool:
        """True if Redis' data changed, or a worker counted, in the last part of the time."""
        return time.monotonic() < self._progress + self._recent


def _used(of: list[psutil.Process]) -> dict[int, tuple[float, int]]:
    used = {}
    for process in of:
        with suppress(psutil.Error):
            cpu, waits = process.cpu_times(), process.num_ctx_switches().voluntary
            used[process.pid] = (cpu.user + cpu.system, waits)
    return used


def _is_stopped(of: list[psutil.Process]) -> bool:
    """Tell if a signal has stopped one of them, which will go on."""
    for process in of:
        with suppress(psutil.Error):
            if process.status() == psutil.STATUS_STOPPED:
                return True
    return False
