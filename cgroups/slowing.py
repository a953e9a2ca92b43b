"""Enforce a CPU limit without cgroups by repeatedly stopping and resuming processes.

The processes run until they exceed their share of CPU time, then stay stopped until they are back
within budget. They build up almost no credit while idle, so even short bursts of work are slowed.

If the throttling process is killed, a guard process restarts it. If the guard is killed, the
throttling process becomes the new guard. If both are killed, they are restarted the next time the
group is used.
"""

from __future__ import annotations

import os
import signal
import time
from fcntl import LOCK_EX, LOCK_NB, LOCK_SH, flock
from pathlib import Path

from cgroups.members import cpu_ns, file_name, members, resume
from cgroups.processes import Process

LIMIT = "limit"  # the file that stores the limit, as a percentage of one core
THROTTLED = "throttled"  # a sparse file whose size is the number of throttled periods
PERIOD_NS = 100_000_000  # how often to reread the limit and look for new processes
SLICE_NS = 4_000_000  # how often to read the CPU clocks, matching the usual kernel tick
MAX_STOPPED_PERIODS = 30  # the longest that a group stays stopped, however far over budget it is


def limit(group: Path) -> float | None:
    """Return the limit as a percentage of one core, or None if no limit is set."""
    try:
        return float((group / LIMIT).read_bytes())
    except FileNotFoundError:
        return None


def set_limit(group: Path, percent: float) -> None:
    aside = group / f".{LIMIT}"
    aside.write_text(f"{percent:g}")
    aside.replace(group / LIMIT)
    (group / THROTTLED).touch()
    start(group)


def throttled(group: Path) -> int:
    try:
        return (group / THROTTLED).stat().st_size
    except FileNotFoundError:
        return 0


def start(group: Path) -> None:
    """Start the throttling loop, unless it is already running or the group has no limit."""
    if limit(group) is None:
        return
    lock = os.open(group, os.O_RDONLY)  # the loop and its guard inherit it
    try:
        flock(lock, LOCK_EX | LOCK_NB)
        if (child := os.fork()) == 0:
            _daemon(group, lock)
        os.waitpid(child, 0)
    except BlockingIOError:
        pass
    finally:
        os.close(lock)


def is_running(group: Path) -> bool:
    """Return True if the throttling loop or its guard is alive."""
    lock = os.open(group, os.O_RDONLY)
    try:
        flock(lock, LOCK_SH | LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(lock)
    return False


def end(group: Path) -> None:
    """Remove the limit, wait for the throttling loop to exit, and resume the processes."""
    (group / LIMIT).unlink(missing_ok=True)
    lock = os.open(group, os.O_RDONLY)
    try:
        flock(lock, LOCK_EX)
        for process in members(group):  # the loop may have been killed
            resume(process)
    finally:
        os.close(lock)


def _daemon(group: Path, lock: int) -> None:
    try:
        os.setsid()
        if os.fork() == 0:
            os.chdir("/")
            null = os.open(os.devnull, os.O_RDWR)
            for stream in range(3):
                os.dup2(null, stream)
            os.dup2(lock, 3)
            os.closerange(4, os.sysconf("SC_OPEN_MAX"))
            _guard(group)
    finally:
        os._exit(1)


def _guard(group: Path) -> None:
    """Keep the throttling loop running until the limit is removed."""
    while True:
        guard = os.getpid()
        if loop := os.fork():
            if os.waitpid(loop, 0)[1] == 0:
                return
            time.sleep(PERIOD_NS / 1e9)
        elif not _slow(group, guard):
            os._exit(0)


def _slow(group: Path, guard: int) -> bool:
    """Throttle the group until its limit is removed or the guard process dies.

    Return True if the guard process died.
    """
    # A previous loop may have been killed while the processes were stopped.
    stopped = {file_name(process): process for process in members(group)}
    try:
        _periods(group, guard, stopped)
    finally:
        for process in stopped.values():
            resume(process)
    return limit(group) is not None


def _periods(group: Path, guard: int, stopped: dict[str, Process]) -> None:
    """Run the throttling loop, keeping track of the stopped processes in `stopped`."""
    processes = list(stopped.values())
    then, used, budget = time.monotonic_ns(), cpu_ns(processes), 0.0
    while (percent := limit(group)) is not None and os.getppid() == guard:
        known, processes = {process.pid for process in processes}, members(group)
        # Ignore CPU time that a process used before it joined, unless a member forked it.
        used += cpu_ns([one for one in processes if not known & {one.pid, one.parent}])
        used = min(used, cpu_ns(processes))  # the total drops when a process leaves
        for process in processes:
            if file_name(process) in stopped and process.state not in "TtZ":
                # Either it was resumed or our SIGSTOP is still pending. Avoid sending a second one.
                resume(stopped.pop(file_name(process)))
        share, end, was_stopped = percent / 100, time.monotonic_ns() + PERIOD_NS, False
        while (now := time.monotonic_ns()) < end:
            # The CPU time of a child that just exited only shows up in the next period.
            total = max(used, cpu_ns(processes))
            budget += (now - then) * share - (total - used)
            budget = max(min(budget, SLICE_NS * share), -MAX_STOPPED_PERIODS * PERIOD_NS * share)
            then, used = now, total
            if budget < 0:
                _stop(processes, stopped)
                was_stopped = True
            while budget >= 0 and stopped:
                resume(stopped.popitem()[1])
            time.sleep(max(SLICE_NS, min(-budget / share, end - now)) / 1e9)
        if was_stopped:
            os.truncate(group / THROTTLED, throttled(group) + 1)


def _stop(processes: list[Process], stopped: dict[str, Process]) -> None:
    for process in processes:
        if file_name(process) not in stopped:
            process.send(signal.SIGSTOP)
            stopped[file_name(process)] = process
