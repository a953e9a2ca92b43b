"""The limit of a group that is a folder: a loop stops its processes and continues them.

They run until their CPU clocks say that they have used more than their share, and stand still until
that is made up for. They can save next to nothing while idle, so short work is slowed too.

The loop has a guard, which starts another if it is killed; the loop takes the guard's place if that
is killed. If both are, the next use of the group starts them.
"""

from __future__ import annotations

import os
import signal
import time
from fcntl import LOCK_EX, LOCK_NB, flock
from pathlib import Path

from cgroups.members import cpu_ns, file_name, members, resume
from cgroups.processes import Process

LIMIT = "limit"  # the file with percent of one core
THROTTLED = "throttled"  # a file without content: its size is the number of periods
PERIOD_NS = 100_000_000  # between two looks at the limit, and for new processes
SLICE_NS = 4_000_000  # between two looks at the clocks, which most kernels advance no more often
MOST_PERIODS = 30  # that a group stands still at a stretch, however much it used


def limit(group: Path) -> float | None:
    """Return percent of one core; None without a limit, or without the group."""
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
    """Start the loop, unless it runs or the group has no limit."""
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


def end(group: Path) -> None:
    """Remove the limit. When this returns, the loop has ended and the group runs."""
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
    """Keep a loop running until the group has no limit."""
    while True:
        guard = os.getpid()
        if loop := os.fork():
            if os.waitpid(loop, 0)[1] == 0:
                return
            time.sleep(PERIOD_NS / 1e9)
        elif not _slow(group, guard):
            os._exit(0)


def _slow(group: Path, guard: int) -> bool:
    """Limit the group. Return False when it has no limit any more, True when the guard is dead."""
    # Another loop may have stopped them before it was killed.
    standing = {file_name(process): process for process in members(group)}
    try:
        _periods(group, guard, standing)
    finally:
        for process in standing.values():
            resume(process)
    return limit(group) is not None


def _periods(group: Path, guard: int, standing: dict[str, Process]) -> None:
    """Stop and continue the group. `standing` has the processes that are stopped now."""
    processes = list(standing.values())
    then, used, budget = time.monotonic_ns(), cpu_ns(processes), 0.0
    while (percent := limit(group)) is not None and os.getppid() == guard:
        known, processes = {process.pid for process in processes}, members(group)
        # What a process used before it was seen does not count, unless it is a child.
        used += cpu_ns([one for one in processes if not known & {one.pid, one.parent}])
        used = min(used, cpu_ns(processes))  # a process may have left with its time
        for process in processes:
            if file_name(process) in standing and process.state not in "TtZ":
                # Somebody continued it, or SIGSTOP has had no effect yet: it must not get a second.
                resume(standing.pop(file_name(process)))
        share, end, was_stopped = percent / 100, time.monotonic_ns() + PERIOD_NS, False
        while (now := time.monotonic_ns()) < end:
            # The time of a child that has just ended is missing until the next period.
            total = max(used, cpu_ns(processes))
            budget += (now - then) * share - (total - used)
            budget = max(min(budget, SLICE_NS * share), -MOST_PERIODS * PERIOD_NS * share)
            then, used = now, total
            if budget < 0:
                _stop(processes, standing)
                was_stopped = True
            while budget >= 0 and standing:
                resume(standing.popitem()[1])
            time.sleep(max(SLICE_NS, min(-budget / share, end - now)) / 1e9)
        if was_stopped:
            os.truncate(group / THROTTLED, throttled(group) + 1)


def _stop(processes: list[Process], standing: dict[str, Process]) -> None:
    for process in processes:
        if file_name(process) not in standing:
            process.send(signal.SIGSTOP)
            standing[file_name(process)] = process
