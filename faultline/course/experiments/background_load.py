"""Measure how much CPU time other programs use while an experiment runs.

The experiment consists of this process, the daemons it starts and all their descendants (see
`_ours`). When a process exits, its CPU time is charged to its parent.

Background load is the CPU time of all other processes plus hypervisor steal time. We cannot always
measure it directly. In a container, other processes are hidden. If we are restricted to certain
cores, we cannot tell how long other processes ran on those cores. In both cases, we estimate the
load by subtracting idle time and our own time from the total. This estimate can be too low by up to
half of the experiment's own CPU time.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import psutil

from faultline.cluster.dispatch.command_process import server_label

#: The kernel's CPU accounting is too coarse to measure anything shorter than this.
MIN_SECONDS = 0.1


class _Process(NamedTuple):
    """A snapshot of a process. The CPU seconds in ``by_children`` are those of exited children."""

    identity: psutil.Process  # unlike a PID, this is never reused
    started: float
    parent: int
    user: int
    command: str
    is_kernel: bool
    by_itself: float
    by_children: float


Processes = Mapping[int, _Process]


class _Reading(NamedTuple):
    """A snapshot of CPU usage, taken at the monotonic time ``at``.

    ``idle`` and ``stolen`` are in seconds, summed over the cores available to us. ``sees_all`` is
    true if we can see every process and use every core on the machine.
    """

    at: float
    cores: int
    idle: float
    stolen: float
    processes: Processes
    sees_all: bool


@cache
def open_proc() -> str:
    """Return a path to /proc that lists all the machine's processes, even in rootless mode.

    Call this before entering the namespaces, which have a /proc of their own.
    """
    return f"/proc/self/fd/{os.open('/proc', os.O_RDONLY)}"


class Meter:
    """Measures the load on our cores that comes from neither this process nor ``cluster``."""

    def __init__(self, cluster: str) -> None:
        open_proc()
        self._cluster = cluster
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
                self._taken += _taken(before, after, self._cluster)
                self.estimates |= not after.sees_all
                self._available += (after.at - before.at) * after.cores


def _taken(before: _Reading, after: _Reading, cluster: str) -> float:
    """Return the CPU seconds that other programs used between two readings."""
    used = _used(before.processes, after.processes)
    itself = int(os.readlink(f"{open_proc()}/self"))
    ours = _ours(after.processes, itself, cluster)
    # The CPU time of our orphans is charged to the process that adopts them, usually init.
    adopters = {1, *(after.processes[pid].parent for pid in ours - {itself})} - ours
    own = sum(sum(used[pid]) for pid in ours)
    stolen = after.stolen - before.stolen
    left = (after.at - before.at) * after.cores - own
    if after.sees_all:
        taken = stolen + sum(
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
    return max(0, min(taken, left))


def _read() -> _Reading:
    processes = {}
    usual, psutil.PROCFS_PATH = psutil.PROCFS_PATH, open_proc()
    try:
        for pid in psutil.pids():
            with suppress(psutil.Error):  # the process has exited or is hidden
                processes[pid] = _snapshot(psutil.Process(pid))
    finally:
        psutil.PROCFS_PATH = usual
    online = re.findall(r"cpu(\d+)", Path("/proc/stat").read_text())  # psutil omits their numbers
    times = dict(zip(map(int, online), psutil.cpu_times(percpu=True), strict=False))
    allowed = os.sched_getaffinity(0)
    # A container may list only its own cores, and may renumber them.
    cores = [times[n] for n in allowed] if allowed < times.keys() else list(times.values())
    return _Reading(
        at=time.monotonic(),
        cores=len(cores),
        idle=sum(core.idle + core.iowait for core in cores),
        stolen=sum(core.steal for core in cores),
        processes=processes,
        sees_all=len(cores) == len(times) and any(one.is_kernel for one in processes.values()),
    )


def _snapshot(process: psutil.Process) -> _Process:
    info = process.as_dict(["ppid", "name", "cmdline", "create_time"])
    times = process.cpu_times()
    return _Process(
        identity=process,
        started=info["create_time"],
        parent=info["ppid"],
        user=process.uids().real,
        command=" ".join(info["cmdline"] or ()),
        is_kernel=info["name"] == "kthreadd",  # the parent of all kernel threads
        by_itself=times.user + times.system,
        by_children=times.children_user + times.children_system,
    )


def _ours(processes: Processes, itself: int, cluster: str) -> set[int]:
    """Return the PIDs of the following processes and their descendants.

    - This process and its forks, which have the same user and command line and are no older.
    - Its command server and that server's forks, such as the timers of faults.
    - The hosts' daemons, which have the cluster's directory in their command line.
    - Kernel threads, because they do our disk and network I/O.
    """
    this, label = processes[itself], server_label()
    roots = set()
    for pid, one in processes.items():
        is_fork = (one.user, one.command) == (
            this.user,
            this.command,
        ) and one.started >= this.started
        if is_fork or one.command.endswith(label) or f"/{cluster}/" in one.command or one.is_kernel:
            roots.add(pid)
    return {pid for pid in processes if roots.intersection(_lineage(pid, processes))}


def _lineage(pid: int, processes: Processes) -> Iterator[int]:
    """Yield a PID and then the PIDs of its ancestors."""
    while pid in processes:
        yield pid
        pid = processes[pid].parent


def _used(before: Processes, after: Processes) -> dict[int, tuple[float, float]]:
    """Return the CPU time that each process used between two readings, in seconds.

    Each PID maps to a pair: the time used by the process itself, and the time used by any children
    that have exited.
    """
    lasting = {pid for pid in before.keys() & after if before[pid].identity == after[pid].identity}
    earlier = {pid: before[pid].by_children for pid in lasting}
    # Exclude time used before the first reading, which is also charged to the parent on exit.
    for pid in before.keys() - lasting:
        if heir := next((one for one in _lineage(pid, before) if one in lasting), None):
            earlier[heir] += before[pid].by_itself + before[pid].by_children
    seconds = {}
    for pid, now in after.items():
        own = now.by_itself - (before[pid].by_itself if pid in lasting else 0)
        seconds[pid] = own, max(0, now.by_children - earlier.get(pid, 0))
    return seconds
