"""Measure how much CPU time other programs use while an experiment runs.

The experiment consists of this process and everything it starts. Daemons are hard to track because
they change their parent, session, user and cgroup. We therefore mark our processes by setting a
resource limit that Linux does not enforce. Children inherit the limit, and any user can read it.
When a process exits, its CPU time is charged to its parent.

Background load is the CPU time of all other processes plus hypervisor steal time. We cannot always
measure it directly. In a container, other processes are hidden. If we are restricted to certain
cores, we cannot tell how long other processes ran on those cores. In both cases, we estimate the
load by subtracting idle time and our own time from the total. This estimate can be too low by up to
half of the experiment's own CPU time.
"""

from __future__ import annotations

import os
import re
import resource
import secrets
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from cgroups.processes import TICK_NS, Process, all_pids, parse_stat

#: The limit on file locks. The `resource` module has no constant for it.
RLIMIT_LOCKS = 10
#: The kernel's CPU accounting is too coarse to measure anything shorter than this.
MIN_SECONDS = 0.1

Processes = Mapping[int, Process]


class _Reading(NamedTuple):
    """A snapshot of CPU usage, taken at the monotonic time ``at``.

    ``idle`` and ``stolen`` are in ticks, summed over the cores available to us. ``sees_all`` is
    true if we can see every process and use every core on the machine.
    """

    at: float
    cores: int
    idle: int
    stolen: int
    processes: Processes
    marked: set[int]
    sees_all: bool


@cache
def mark_this_process() -> tuple[int, Path]:
    """Mark this process and its future children as part of the experiment.

    Return the marker and a path to /proc. That path lists all of the machine's processes, even
    after this process enters a user namespace. Call this function before entering a namespace or
    starting any daemons.
    """
    _, most = resource.getrlimit(RLIMIT_LOCKS)
    mark = 2**30 + secrets.randbelow(2**30) if most == resource.RLIM_INFINITY else most // 2
    resource.setrlimit(RLIMIT_LOCKS, (mark, most))
    return mark, Path(f"/proc/self/fd/{os.open('/proc', os.O_RDONLY)}")


class Meter:
    """Measures background load on the cores available to this process."""

    def __init__(self) -> None:
        mark_this_process()
        self._since: tuple[_Reading, float] | None = None
        self._taken = self._available = 0.0
        self.estimates = False
        """True if the load has had to be estimated from idle time."""

    @property
    def share(self) -> float:
        """The fraction of CPU time that other programs used during the last measurement."""
        return round(self._taken / self._available, 3) if self._taken >= MIN_SECONDS else 0.0

    def measuring(self) -> AbstractContextManager[None]:
        """Reset the meter and measure for the duration of a `with` block."""
        self._taken = self._available = 0.0
        return self._switched(on=True)

    def paused(self) -> AbstractContextManager[None]:
        """Exclude untimed work, such as setup, from the measurement of background load.

        Otherwise, a quiet setup could hide a burst of load during the timed work, and a burst
        during setup would be reported even though it did not affect the result.
        """
        return self._switched(on=False)

    @contextmanager
    def _switched(self, *, on: bool) -> Iterator[None]:
        was_on = self._since is not None
        self._switch(on=on)
        try:
            yield
        finally:
            self._switch(on=was_on)

    def _switch(self, *, on: bool) -> None:
        if on and not self._since:
            self._since = _read(), time.monotonic()
        elif self._since and not on:
            (before, began), self._since = self._since, None
            if time.monotonic() - began >= MIN_SECONDS:
                after = _read()
                self._taken += _taken(before, after)
                self.estimates |= not after.sees_all
                self._available += (after.at - before.at) * after.cores


def _taken(before: _Reading, after: _Reading) -> float:
    """Return the CPU seconds that other programs used between two readings."""
    tick = TICK_NS / 1e9
    used = _used(before.processes, after.processes)
    ours = _ours(after.processes, after.marked)
    # The CPU time of our orphans is charged to the process that adopts them, usually init.
    itself = int((mark_this_process()[1] / "self").readlink().name)
    adopters = {1, *(after.processes[pid].parent for pid in ours - {itself})} - ours
    own = sum(sum(used[pid]) for pid in ours)
    stolen = after.stolen - before.stolen
    left = (after.at - before.at) * after.cores / tick - own
    if after.sees_all:
        taken: float = stolen + sum(
            by_itself + (0 if pid in adopters else by_children)
            for pid, (by_itself, by_children) in used.items()
            if pid not in ours
        )
    elif after.idle:
        idle = after.idle - before.idle
        orphans = sum(used[pid][1] for pid in adopters & used.keys())
        # Linux samples each core once per tick, and a throttled worker runs until a tick stops it.
        # Work that alternates with idle time can therefore be overstated by up to 50%.
        taken = max(stolen, left - idle - orphans - min(own, idle) / 2)
    else:  # some sandboxes show 0 for all times
        taken = 0
    return tick * max(0, min(taken, left))


def _read() -> _Reading:
    mark, proc = mark_this_process()
    processes, marked = {}, set()
    for pid in all_pids(str(proc)):
        with suppress(OSError):  # the process has exited or is hidden
            if re.search(rb"file locks +%d " % mark, (proc / f"{pid}/limits").read_bytes()):
                marked.add(pid)
            processes[pid] = parse_stat(pid, (proc / f"{pid}/stat").read_bytes())
    rows = map(str.split, (proc / "stat").read_text().splitlines()[1:])
    times = {int(name[3:]): list(map(int, row)) for name, *row in rows if name.startswith("cpu")}
    allowed = os.sched_getaffinity(0)
    # A container may list only its own cores, and may renumber them.
    cores = [times[n] for n in allowed] if allowed < times.keys() else list(times.values())
    return _Reading(
        at=time.monotonic(),
        cores=len(cores),
        idle=sum(core[3] + core[4] for core in cores),  # idle and iowait
        stolen=sum(core[7] for core in cores),
        processes=processes,
        marked=marked,
        sees_all=len(cores) == len(times) and any(one.is_kernel for one in processes.values()),
    )


def _ours(processes: Processes, marked: set[int]) -> set[int]:
    """Return the PIDs that belong to the experiment.

    Its processes are identified by a marker (see `mark_this_process`). Their descendants are
    included too, because `runuser` clears the marker. Kernel threads are included because they do
    our disk and network I/O.
    """
    roots = marked | {pid for pid, one in processes.items() if one.is_kernel}
    return {pid for pid in processes if roots.intersection(_lineage(pid, processes))}


def _lineage(pid: int, processes: Processes) -> Iterator[int]:
    """Yield a PID and then the PIDs of its ancestors."""
    while pid in processes:
        yield pid
        pid = processes[pid].parent


def _used(before: Processes, after: Processes) -> dict[int, tuple[int, int]]:
    """Return the CPU time that each process used between two readings, in clock ticks.

    Each PID maps to a pair: the time used by the process itself, and the time used by any children
    that have exited.
    """
    lasting = {pid for pid in before if pid in after and before[pid].start == after[pid].start}
    earlier = {pid: before[pid].waited_ns for pid in lasting}
    # Exclude time used before the first reading, which is also charged to the parent on exit.
    for pid in before.keys() - lasting:
        if heir := next((one for one in _lineage(pid, before) if one in lasting), None):
            earlier[heir] += before[pid].used_ns + before[pid].waited_ns
    ticks = {}
    for pid, now in after.items():
        own = now.used_ns - (before[pid].used_ns if pid in lasting else 0)
        ticks[pid] = own // TICK_NS, max(0, now.waited_ns - earlier.get(pid, 0)) // TICK_NS
    return ticks
