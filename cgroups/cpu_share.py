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
from typing import NamedTuple

from cgroups.hierarchy import Hierarchy
from cgroups.processes import cpu_ns

SETTLE_SECONDS = 0.2  # warm-up time, because a new process's CPU share is uneven at first
SPINNER_LIFE_SECONDS = 5.0  # spinners exit this long after the measurement, even if we die


class Measurement(NamedTuple):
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
    limit = tree.limit(group)
    # Create the group first. If the spinners had to, they might not have joined it in time.
    tree.create(group)
    pids = tree.pids(group)

    spinners = [_start_spinner(tree, group, seconds) for _ in range(_usable_cores(limit))]
    try:
        time.sleep(SETTLE_SECONDS)
        usage = _watch(tree, group, spinners, seconds)
    finally:
        for pid in spinners:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)

    return Measurement(
        seconds=usage.seconds,
        share=usage.spinners_percent + usage.others_percent,
        others=usage.others_percent,
        limit=limit,
        throttled=usage.throttled_periods,
        pids=pids,
        idle=usage.idle_percent,
    )


class _Usage(NamedTuple):
    """How the CPU was used during an interval. Percentages are of one core."""

    seconds: float
    spinners_percent: float
    others_percent: float
    idle_percent: float
    throttled_periods: int


def _usable_cores(limit: float | None) -> int:
    """Return how many busy processes it takes to reach a limit."""
    cores = os.cpu_count() or 1
    if limit is None:
        return cores
    return min(cores, math.ceil(limit / 100))


def _watch(tree: Hierarchy, group: str, spinners: list[int], seconds: float) -> _Usage:
    """Sample a group's CPU usage twice, `seconds` apart, and return the difference."""
    others = [pid for pid in tree.pids(group) if pid not in spinners]
    throttled_before = tree.throttled(group)
    idle_before = _idle_seconds()

    # Read the clock before the first sample and after the last. That way, delays on a busy machine
    # can never inflate the measured share.
    started = time.monotonic()
    spinners_before = _cpu_seconds(spinners)
    others_before = _cpu_seconds(others)
    time.sleep(seconds)
    spinners_after = _cpu_seconds(spinners)
    others_after = _cpu_seconds(others)
    elapsed = time.monotonic() - started

    return _Usage(
        seconds=elapsed,
        spinners_percent=_seconds_used(spinners_before, spinners_after) / elapsed * 100,
        others_percent=_seconds_used(others_before, others_after) / elapsed * 100,
        throttled_periods=tree.throttled(group) - throttled_before,
        idle_percent=(_idle_seconds() - idle_before) / elapsed * 100,
    )


def _seconds_used(before: dict[int, float], after: dict[int, float]) -> float:
    """Return the CPU time used between two samples, ignoring any process that has exited."""
    return sum(max(0.0, after[pid] - before[pid]) for pid in before if pid in after)


def _idle_seconds() -> float:
    """Return the total idle time of the cores that we may use, including waits for I/O."""
    our_cores = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    ticks = 0
    with open("/proc/stat") as lines:
        for line in lines:
            label, *columns = line.split()
            if label in our_cores:
                _user, _nice, _system, idle, iowait, *_ = columns
                ticks += int(idle) + int(iowait)
    return ticks / os.sysconf("SC_CLK_TCK")


def _cpu_seconds(pids: list[int]) -> dict[int, float]:
    """Return the CPU seconds used so far by each PID, skipping processes that have exited."""
    return {pid: used / 1e9 for pid in pids if (used := cpu_ns(pid))}


def _start_spinner(tree: Hierarchy, group: str, seconds: float) -> int:
    """Fork a process that joins the group and keeps one core busy. Return its PID."""
    pid = os.fork()
    if pid != 0:
        return pid

    try:
        tree.enter(group, os.getpid())
        # The parent kills this process, so the deadline only matters if the parent dies.
        end = time.monotonic() + SETTLE_SECONDS + seconds + SPINNER_LIFE_SECONDS
        while time.monotonic() < end:
            pass
    finally:
        os._exit(0)  # the child must never return to the caller's code
