"""Tell programs that are starting slowly from programs that will never finish starting.

On an emulated or overloaded machine, a worker can need minutes just to import its modules. No fixed
timeout suits both that machine and a broken program on a fast one, so we measure progress instead.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from provision.agent.programs.ready import NotReady

#: The CPU time that counts as progress. A process that only wakes up to poll uses much less.
PROGRESS_CPU_SECONDS = 0.1
#: A program that has needed more processes than this is in a crash loop.
MAX_PROCESSES = 2
#: How far progress can postpone the deadline, because a program may also be in an endless loop.
MAX_EXTENSION_SECONDS = 15 * 60


class ProgressDeadline:
    """A deadline that expires once no program has made progress for `seconds`.

    A program makes progress when its process uses CPU time, unless it is in a crash loop. Times are
    readings of the monotonic clock.
    """

    def __init__(self, seconds: float, now: float) -> None:
        self._seconds = seconds
        self._last_progress = now
        self._limit = now + seconds + MAX_EXTENSION_SECONDS
        #: The CPU seconds that each process had used at its last progress, by program and PID.
        self._cpu_seconds: dict[str, dict[int, float]] = defaultdict(dict)

    def observe(self, programs: Mapping[str, NotReady], now: float) -> None:
        """Record the state of the programs that are not ready yet."""
        for name, program in programs.items():
            if self._has_advanced(name, program):
                self._last_progress = now

    def is_stalled(self, now: float) -> bool:
        return now >= self._last_progress + self._seconds

    def has_expired(self, now: float) -> bool:
        return self.is_stalled(now) or now >= self._limit

    def _has_advanced(self, name: str, program: NotReady) -> bool:
        """Return True if a program has used enough CPU time since its baseline.

        The baseline is the CPU time of the program's process when we first saw the process. Each
        advance moves the baseline up.
        """
        process = program.process
        if process is None:
            return False

        pid = process.pid
        cpu_seconds = process.cpu_seconds
        baseline_by_pid = self._cpu_seconds[name]
        if pid not in baseline_by_pid:
            baseline_by_pid[pid] = cpu_seconds

        # A program that has gone through many processes is in a crash loop, which is no progress.
        if len(baseline_by_pid) > MAX_PROCESSES:
            return False
        if cpu_seconds - baseline_by_pid[pid] < PROGRESS_CPU_SECONDS:
            return False

        baseline_by_pid[pid] = cpu_seconds
        return True
