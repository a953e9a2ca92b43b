"""Measure how much time a run loses to other programs on the machine.

The grader's patience is measured with `now`, so a busy machine makes it wait for longer.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from faultline.course.grader.sandbox import run_reaper

POLL_SECONDS = 0.25
_started_at = time.monotonic()
_lost_seconds = 0.0


class ThreadTimes(NamedTuple):
    """How many seconds a thread has run, and how many it has waited for a CPU."""

    running: float = 0.0
    waiting: float = 0.0


def now() -> float:
    """Return the monotonic time, without the time that was spent waiting for a CPU."""
    return time.monotonic() - _lost_seconds


def busy() -> float:
    """Return the fraction of the time so far that was lost."""
    return round(_lost_seconds / (time.monotonic() - _started_at), 2)


def start(cores: float) -> None:
    """Start measuring in the background. ``cores`` is how much CPU time the run could get."""
    threading.Thread(target=_measure_forever, args=(cores,), daemon=True).start()


def _measure_forever(cores: float) -> None:
    global _lost_seconds  # noqa: PLW0603
    before = _thread_times()
    measured_at = time.monotonic()
    while True:
        time.sleep(POLL_SECONDS)
        after = _thread_times()
        elapsed = time.monotonic() - measured_at
        _lost_seconds += _seconds_lost(before, after, elapsed, cores)
        before = after
        measured_at += elapsed


def _seconds_lost(
    before: dict[Path, ThreadTimes], after: dict[Path, ThreadTimes], elapsed: float, cores: float
) -> float:
    """Return how much of the ``elapsed`` time between two samples went to other programs."""
    total_running = 0.0
    longest_wait = 0.0
    for thread, times in after.items():
        earlier = before.get(thread, ThreadTimes())
        total_running += times.running - earlier.running
        longest_wait = max(longest_wait, times.waiting - earlier.waiting)

    # Threads also wait for each other, so count only the CPU time that went elsewhere.
    spent_elsewhere = elapsed - total_running / cores
    return max(0.0, min(longest_wait, spent_elsewhere))


def _thread_times() -> dict[Path, ThreadTimes]:
    """Return the times of every thread in the run, by its directory in /proc."""
    times = {}
    for process in run_reaper.all_processes():
        with suppress(OSError):  # the process has exited
            for thread in Path(f"/proc/{process.pid}/task").iterdir():
                running_ns, waiting_ns, *_ = (thread / "schedstat").read_text().split()
                times[thread] = ThreadTimes(int(running_ns) / 1e9, int(waiting_ns) / 1e9)
    return times
