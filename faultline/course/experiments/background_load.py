"""Measure how much CPU time other programs use while an experiment runs.

The experiment consists of this process, the daemons it starts and all their descendants (see
`_our_pids`). When a process exits, its CPU time is charged to its parent.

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
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import psutil

from faultline.cluster.dispatch.command_process import server_label

#: The kernel's CPU accounting is too coarse to measure anything shorter than this.
MIN_SECONDS = 0.1
INIT_PID = 1


@dataclass(frozen=True)
class _CpuTime:
    """The CPU seconds used by a process itself, and by its children that have exited."""

    itself: float
    children: float

    @property
    def total(self) -> float:
        return self.itself + self.children


@dataclass(frozen=True)
class _Process:
    """A snapshot of a process."""

    identity: psutil.Process  # unlike a PID, this is never reused
    started: float
    parent: int
    user: int
    command: str
    is_kernel: bool
    cpu: _CpuTime

    def is_fork_of(self, original: _Process) -> bool:
        """Return whether this is ``original``, or a younger process that looks the same."""
        looks_the_same = self.user == original.user and self.command == original.command
        return looks_the_same and self.started >= original.started


#: Snapshots of processes, by PID.
Processes = Mapping[int, _Process]


@dataclass(frozen=True)
class _Reading:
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

    def capacity_since(self, earlier: _Reading) -> float:
        """Return the CPU seconds that our cores have had to offer since an earlier reading."""
        return (self.at - earlier.at) * self.cores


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
        self._first_reading: _Reading | None = None  # None while the meter is off
        self._switched_on_at = 0.0
        self._background_seconds = 0.0
        self._capacity_seconds = 0.0
        #: True if the load has had to be estimated from idle time.
        self.has_estimated = False

    @property
    def share(self) -> float:
        """The fraction of CPU time that other programs used during the last measurement."""
        if self._background_seconds < MIN_SECONDS:
            return 0.0
        return round(self._background_seconds / self._capacity_seconds, 3)

    def measuring(self) -> AbstractContextManager[None]:
        """Reset the meter and measure for the duration of a `with` block."""
        self._background_seconds = 0.0
        self._capacity_seconds = 0.0
        return self._switched(on=True)

    def paused(self) -> AbstractContextManager[None]:
        """Exclude untimed work, such as setup, from the measurement of background load.

        Otherwise, a quiet setup could hide a burst of load during the timed work, and a burst
        during setup would be reported even though it did not affect the result.
        """
        return self._switched(on=False)

    @contextmanager
    def _switched(self, *, on: bool) -> Iterator[None]:
        was_on = self._first_reading is not None
        self._switch(on=on)
        try:
            yield
        finally:
            self._switch(on=was_on)

    def _switch(self, *, on: bool) -> None:
        first_reading = self._first_reading
        if on and not first_reading:
            self._first_reading = _take_reading()
            self._switched_on_at = time.monotonic()
        elif first_reading and not on:
            self._first_reading = None
            if time.monotonic() - self._switched_on_at >= MIN_SECONDS:
                self._add_period(first_reading, _take_reading())

    def _add_period(self, before: _Reading, after: _Reading) -> None:
        self._background_seconds += _background_seconds(before, after, self._cluster)
        self._capacity_seconds += after.capacity_since(before)
        if not after.sees_all:
            self.has_estimated = True


@dataclass(frozen=True)
class _Usage:
    """The CPU seconds that the visible processes used in a period.

    ``orphans`` is the time of exited orphans. They are probably ours, so ``others`` omits them.
    """

    ours: float
    others: float
    orphans: float


def _background_seconds(before: _Reading, after: _Reading, cluster: str) -> float:
    """Return the CPU seconds that other programs used between two readings."""
    usage = _usage(before.processes, after.processes, cluster)
    stolen = after.stolen - before.stolen
    reports_idle_time = after.idle != 0  # some sandboxes show 0 for all times

    if after.sees_all:
        background = stolen + usage.others
    elif reports_idle_time:
        background = max(stolen, _unexplained_seconds(before, after, usage))
    else:
        background = 0

    upper_limit = after.capacity_since(before) - usage.ours
    return max(0, min(background, upper_limit))


def _unexplained_seconds(before: _Reading, after: _Reading, usage: _Usage) -> float:
    """Estimate the CPU seconds between two readings that were neither idle nor used by us."""
    idle = after.idle - before.idle

    # Linux samples each core once per tick, and a throttled worker runs until a tick stops it.
    # Work that alternates with idle time can therefore be overstated by up to 50%.
    sampling_error = min(usage.ours, idle) / 2
    return after.capacity_since(before) - usage.ours - idle - usage.orphans - sampling_error


def _usage(before: Processes, after: Processes, cluster: str) -> _Usage:
    """Divide the CPU time between two readings among the experiment and the other programs."""
    this_pid = int(os.readlink(f"{open_proc()}/self"))
    our_pids = _our_pids(after, this_pid, cluster)

    # The CPU time of our orphans is charged to the process that adopts them, usually init.
    adopters = {after[pid].parent for pid in our_pids if pid != this_pid}
    adopters.add(INIT_PID)

    ours = 0.0
    others = 0.0
    orphans = 0.0
    for pid, cpu in _cpu_time_between(before, after).items():
        if pid in our_pids:
            ours += cpu.total
        elif pid in adopters:
            others += cpu.itself
            orphans += cpu.children
        else:
            others += cpu.total
    return _Usage(ours, others, orphans)


def _take_reading() -> _Reading:
    """Take a snapshot of the CPU time that the processes and our cores have used so far."""
    processes = _visible_processes()
    sees_kernel = any(process.is_kernel for process in processes.values())

    listed_cores = _listed_cores()
    times_by_core = dict(zip(listed_cores, psutil.cpu_times(percpu=True), strict=False))
    all_cores = set(times_by_core)
    our_cores = _usable_cores(all_cores)
    our_times = [times_by_core[core] for core in our_cores]

    return _Reading(
        at=time.monotonic(),
        cores=len(our_cores),
        idle=sum(times.idle + times.iowait for times in our_times),
        stolen=sum(times.steal for times in our_times),
        processes=processes,
        sees_all=sees_kernel and our_cores == all_cores,
    )


def _listed_cores() -> list[int]:
    """Return the numbers of the cores in /proc/stat. psutil reports their times without them."""
    numbers = re.findall(r"cpu(\d+)", Path("/proc/stat").read_text())
    return [int(number) for number in numbers]


def _usable_cores(listed_cores: set[int]) -> set[int]:
    """Return those of the listed cores that this process may run on.

    A container may list only its own cores, and may renumber them. Our CPU affinity is therefore
    ignored unless it is a subset of the listed cores.
    """
    allowed_cores = os.sched_getaffinity(0)
    return allowed_cores if allowed_cores.issubset(listed_cores) else listed_cores


def _visible_processes() -> Processes:
    """Return a snapshot of every process that we can see, including those outside our namespace."""
    usual_path = psutil.PROCFS_PATH
    psutil.PROCFS_PATH = open_proc()

    processes = {}
    try:
        for pid in psutil.pids():
            with suppress(psutil.Error):  # the process has exited or is hidden
                processes[pid] = _snapshot(psutil.Process(pid))
    finally:
        psutil.PROCFS_PATH = usual_path
    return processes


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
        cpu=_CpuTime(
            itself=times.user + times.system,
            children=times.children_user + times.children_system,
        ),
    )


def _our_pids(processes: Processes, this_pid: int, cluster: str) -> set[int]:
    """Return the PIDs of the following processes and their descendants.

    - This process and its forks, which have the same user and command line and are no older.
    - Its helper processes, which run commands.
    - The hosts' daemons, which have the cluster's directory in their command line.
    - Kernel threads, because they do our disk and network I/O.
    """
    this_process = processes[this_pid]
    label = server_label()

    roots = set()
    for pid, process in processes.items():
        is_server = process.command.endswith(label)
        is_daemon = f"/{cluster}/" in process.command
        if process.is_fork_of(this_process) or is_server or is_daemon or process.is_kernel:
            roots.add(pid)

    return {pid for pid in processes if roots.intersection(_lineage(pid, processes))}


def _lineage(pid: int, processes: Processes) -> Iterator[int]:
    """Yield a PID and then the PIDs of its ancestors."""
    while pid in processes:
        yield pid
        pid = processes[pid].parent


def _cpu_time_between(before: Processes, after: Processes) -> dict[int, _CpuTime]:
    """Return the CPU time that each process used between two readings, by PID."""
    survivors = {
        pid for pid in before if pid in after and before[pid].identity == after[pid].identity
    }
    earlier_child_seconds = _earlier_child_seconds(before, survivors)

    used = {}
    for pid, process in after.items():
        if pid in survivors:
            used[pid] = _CpuTime(
                itself=process.cpu.itself - before[pid].cpu.itself,
                children=max(0, process.cpu.children - earlier_child_seconds[pid]),
            )
        else:  # the process started after the first reading
            used[pid] = process.cpu
    return used


def _earlier_child_seconds(before: Processes, survivors: set[int]) -> dict[int, float]:
    """Return the part of each survivor's child CPU time that predates the first reading, by PID.

    A survivor is a process that appears in both readings. When any other process exits, all its
    time is charged to its parent, including the time that it had used before the first reading.
    """
    seconds = {pid: before[pid].cpu.children for pid in survivors}

    for exited_pid in before.keys() - survivors:
        surviving_ancestors = (pid for pid in _lineage(exited_pid, before) if pid in survivors)
        nearest_ancestor = next(surviving_ancestors, None)
        if nearest_ancestor is not None:
            seconds[nearest_ancestor] += before[exited_pid].cpu.total
    return seconds
