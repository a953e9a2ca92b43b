"""Measure how much CPU time a group can get, as a percentage of one core.

An idle worker uses no CPU, so the probe adds one busy-looping process (a spinner) for each core
that the limit allows. A busy worker shares the limit with the spinners, so the result is the total
over all processes in the group.
"""

from __future__ import annotations

import math
import os
import signal
import time
from dataclasses import dataclass

from cgroups.hierarchy import Hierarchy
from cgroups.processes import cpu_ns

SETTLE_SECONDS = 0.2  # warm-up time, because a new process's CPU share is uneven at first
SPINNER_LIFE_SECONDS = 5.0  # spinners exit this long after the measurement, even if we die


@dataclass(frozen=True)
class Measurement:
    """The measured CPU usage of a group.

    - `share`: the usage of the whole group, as a percentage of one core.
    - `others`: the same, excluding the spinners.
    - `throttled`: the number of periods in which the group used up its quota.
    - `pids`: the PIDs in the group, excluding the spinners.
    - `idle`: the CPU time that the machine had to spare, as a percentage of one core.
    """

    seconds: float
    share: float
    others: float
    limit: float | None
    throttled: int
    pids: list[int]
    idle: float


def probe(tree: Hierarchy, group: str, seconds: float = 1.0) -> Measurement:
    """Measure the group for `seconds` of wall-clock time.

    Raises GroupError if a cgroup operation fails.
    """
    cores = os.cpu_count() or 1
    limit = tree.limit(group)
    count = cores if limit is None else min(cores, math.ceil(limit / 100))
    tree.create(group)  # this can take longer than the spinners' warm-up
    present = tree.pids(group)
    spinners = [_spinner(tree, group, seconds) for _ in range(count)]
    try:
        time.sleep(SETTLE_SECONDS)
        others = [pid for pid in tree.pids(group) if pid not in spinners]
        throttled, idle = tree.throttled(group), _idle_seconds()
        started, before = time.monotonic(), [_cpu_seconds(pids) for pids in (spinners, others)]
        time.sleep(seconds)
        # Read the clock before the first sample and after the last. That way, delays on a busy
        # machine can never inflate the measured share.
        after = [_cpu_seconds(pids) for pids in (spinners, others)]
        elapsed = time.monotonic() - started
        throttled = tree.throttled(group) - throttled
        idle = (_idle_seconds() - idle) / elapsed * 100
    finally:
        for pid in spinners:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
    spun, worked = (
        # CPU time used by a process that has since exited is not counted.
        sum(max(0.0, end.get(pid, 0.0) - used) for pid, used in begin.items()) / elapsed * 100
        for begin, end in zip(before, after, strict=True)
    )
    return Measurement(elapsed, spun + worked, worked, limit, throttled, present, idle)


def _idle_seconds() -> float:
    """Return the total idle time of the cores that we may use, including waits for I/O."""
    cores = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    with open("/proc/stat") as lines:
        ticks = sum(int(row[4]) + int(row[5]) for row in map(str.split, lines) if row[0] in cores)
    return ticks / os.sysconf("SC_CLK_TCK")


def _cpu_seconds(pids: list[int]) -> dict[int, float]:
    """Return the CPU seconds used so far by each PID, skipping processes that have exited."""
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
