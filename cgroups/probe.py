"""Measurement of the CPU time that a group gets, in percent of one core.

An idle worker uses no CPU time, so the probe adds busy processes (spinners) to the group, as many
as the limit allows cores. The limit is for the group, so the share is the sum over all its
processes: a busy worker leaves less for the spinners.
"""

from __future__ import annotations

import math
import os
import signal
import time
from dataclasses import dataclass

from cgroups.hierarchy import Hierarchy
from cgroups.processes import cpu_ns

SETTLE_SECONDS = 0.2  # before measuring: in its first periods a new process gets another share
SPINNER_LIFE_SECONDS = 5.0  # after the measurement a spinner ends itself, even if we are killed


@dataclass(frozen=True)
class Measurement:
    """The CPU time of a group.

    `share` is that of the whole group, `others` that of the group without spinners, both in percent
    of one core. `throttled` counts periods in which the group used up its quota: 0 with a limit
    means that the machine was too busy to give the group its quota. `pids` are the group's process
    ids without spinners.
    """

    seconds: float
    share: float
    others: float
    limit: float | None
    throttled: int
    pids: list[int]


def probe(tree: Hierarchy, group: str, seconds: float = 1.0) -> Measurement:
    """Measure the group for `seconds` of wall-clock time. Raises GroupError."""
    cores = os.cpu_count() or 1
    limit = tree.limit(group)
    count = cores if limit is None else min(cores, math.ceil(limit / 100))
    present = tree.pids(group)
    spinners = [_spinner(tree, group, seconds) for _ in range(count)]
    try:
        time.sleep(SETTLE_SECONDS)
        others = [pid for pid in tree.pids(group) if pid not in spinners]
        throttled = tree.throttled(group)
        started, before = time.monotonic(), [_cpu_seconds(pids) for pids in (spinners, others)]
        time.sleep(seconds)
        # The clock is read before the first CPU times and after the last. Readings may be late on a
        # busy machine; in this order they never make the share look larger than it is.
        after = [_cpu_seconds(pids) for pids in (spinners, others)]
        elapsed = time.monotonic() - started
        throttled = tree.throttled(group) - throttled
    finally:
        for pid in spinners:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
    spun, worked = (
        # The CPU seconds of a process that has ended are lost.
        sum(max(0.0, end.get(pid, 0.0) - used) for pid, used in begin.items()) / elapsed * 100
        for begin, end in zip(before, after, strict=True)
    )
    return Measurement(elapsed, spun + worked, worked, limit, throttled, present)


def _cpu_seconds(pids: list[int]) -> dict[int, float]:
    """Return the CPU seconds used so far, by process id, without processes that have ended."""
    return {pid: used / 1e9 for pid in pids if (used := cpu_ns(pid))}


def _spinner(tree: Hierarchy, group: str, seconds: float) -> int:
    pid = os.fork()
    if pid:
        return pid
    try:
        tree.enter(group, os.getpid())
        end = time.monotonic() + SETTLE_SECONDS + seconds + SPINNER_LIFE_SECONDS
        while time.monotonic() < end:
            pass
    finally:
        os._exit(0)
