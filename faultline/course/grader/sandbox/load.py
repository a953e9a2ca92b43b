"""Measure how much time the sandbox loses to other programs on the machine.

The grader's patience is measured with `now`, so a busy machine makes it wait for longer.
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from pathlib import Path

POLL_SECONDS = 0.25
_began, _lost = time.monotonic(), 0.0


def now() -> float:
    """Return the monotonic time, without the time that was spent waiting for a CPU."""
    return time.monotonic() - _lost


def busy() -> float:
    """Return the fraction of the time so far that was lost."""
    return round(_lost / (time.monotonic() - _began), 2)


def start() -> None:
    threading.Thread(target=_follow, daemon=True).start()


def _follow() -> None:
    global _lost  # noqa: PLW0603
    cores, before, then = len(os.sched_getaffinity(0)), _times(), time.monotonic()
    while True:
        time.sleep(POLL_SECONDS)
        after, seconds = _times(), time.monotonic() - then
        ran, waited = (
            [times[kind] - before.get(thread, (0, 0))[kind] for thread, times in after.items()]
            for kind in (0, 1)
        )
        # Threads also wait for each other, so count only the CPU time that went elsewhere.
        _lost += max(0, min(max(waited, default=0), seconds - sum(ran) / cores))
        before, then = after, then + seconds


def _times() -> dict[Path, list[float]]:
    """Return how many seconds each thread has run, and has waited for a CPU."""
    times = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            for thread in (process / "task").iterdir():
                times[thread] = [int(n) / 1e9 for n in (thread / "schedstat").read_text().split()]
    return times
