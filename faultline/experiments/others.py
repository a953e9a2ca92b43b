"""Measure the processor time that others take while an experiment runs.

Our own are this process and all that it starts. Daemons leave their parent, session, user and
control group, so a mark finds them: a limit that every process inherits, that every user may read,
and that Linux does not enforce. The time of a process that has ended is in its parent's account.

Others' time is that of all other processes, and what a hypervisor steals. A container hides
processes, and their accounts do not name the core. So in a container, and on some of the cores,
others' time is what remains after idle time and our own.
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

#: The limit on file locks, for which Python has no name.
RLIMIT_LOCKS = 10
#: Shorter times are lost in the rounding of Linux' accounts, seconds.
LEAST_SECONDS = 0.1

Processes = Mapping[int, Process]


class _Reading(NamedTuple):
    """``at``: monotonic seconds. ``idle`` and ``stolen``: ticks of the ``cores`` that we may use.
    ``sees_all``: the ``processes`` are all that use these cores, and they use no others."""

    at: float
    cores: int
    idle: int
    stolen: int
    processes: Processes
    marked: set[int]
    sees_all: bool


@cache
def mark_this_process() -> tuple[int, Path]:
    """Return the mark, and a path to /proc that still shows the whole machine after this process
    has entered a user's own namespaces. Call it before that, and before you start any daemon."""
    _, most = resource.getrlimit(RLIMIT_LOCKS)
    mark = 2**30 + secrets.randbelow(2**30) if most == resource.RLIM_INFINITY else most // 2
    resource.setrlimit(RLIMIT_LOCKS, (mark, most))
    return mark, Path(f"/proc/self/fd/{os.open('/proc', os.O_RDONLY)}")


class Meter:
    """Sums up what others take of the processors that this process may use."""

    def __init__(self) -> None:
        mark_this_process()
        self._since: tuple[_Reading, float] | None = None
        self._taken = self._available = 0.0

    @property
    def share(self) -> float:
        """Others' share of the processors' time in the last `measuring`, from 0 to 1."""
        return round(self._taken / self._available, 3) if self._taken >= LEAST_SECONDS else 0.0

    def measuring(self) -> AbstractContextManager[None]:
        """Measure anew meanwhile."""
        self._taken = self._available = 0.0
        return self._switched(on=True)

    def paused(self) -> AbstractContextManager[None]:
        """Leave out work that no figure depends on: it would hide a burst, or be blamed for one."""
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
            if time.monotonic() - began >= LEAST_SECONDS:
                after = _read()
                self._taken += _taken(before, after)
                self._available += (after.at - before.at) * after.cores


def _taken(before: _Reading, after: _Reading) -> float:
    """Return the processor time that others took between two readings, seconds."""
    tick = TICK_NS / 1e9
    used = _used(before.processes, after.processes)
    ours = _ours(after.processes, after.marked)
    # Our orphans leave their time to the process that adopts them, mostly init.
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
        # Linux samples a core's state at each tick, and a limited worker runs until a tick stops
        # it. So work that alternates with idle time seems up to half as long again as it is.
        taken = max(stolen, left - idle - orphans - min(own, idle) / 2)
    else:  # some sandboxes show 0 for all times
        taken = 0
    return tick * max(0, min(taken, left))


def _read() -> _Reading:
    mark, proc = mark_this_process()
    processes, marked = {}, set()
    for pid in all_pids(str(proc)):
        with suppress(OSError):  # it has ended, or is hidden
            if re.search(rb"file locks +%d " % mark, (proc / f"{pid}/limits").read_bytes()):
                marked.add(pid)
            processes[pid] = parse_stat(pid, (proc / f"{pid}/stat").read_bytes())
    rows = map(str.split, (proc / "stat").read_text().splitlines()[1:])
    times = {int(name[3:]): list(map(int, row)) for name, *row in rows if name.startswith("cpu")}
    allowed = os.sched_getaffinity(0)
    # A container may show only its own cores, under other numbers.
    cores = [times[n] for n in allowed] if allowed < times.keys() else list(times.values())
    return _Reading(
        at=time.monotonic(),
        cores=len(cores),
        idle=sum(core[3] + core[4] for core in cores),  # with or without waiting for a disk
        stolen=sum(core[7] for core in cores),
        processes=processes,
        marked=marked,
        sees_all=len(cores) == len(times) and any(one.is_kernel for one in processes.values()),
    )


def _ours(processes: Processes, marked: set[int]) -> set[int]:
    """Return the marked processes and their descendants, from which `runuser` takes the mark.
    Kernel threads count as ours too, because they write our files and carry our packets."""
    roots = marked | {pid for pid, one in processes.items() if one.is_kernel}
    return {pid for pid in processes if roots.intersection(_lineage(pid, processes))}


def _lineage(pid: int, processes: Processes) -> Iterator[int]:
    """Yield a process, its parent, and so on."""
    while pid in processes:
        yield pid
        pid = processes[pid].parent


def _used(before: Processes, after: Processes) -> dict[int, tuple[int, int]]:
    """Return the ticks between two readings of each process, and those of its ended children."""
    lasting = {pid for pid in before if pid in after and before[pid].start == after[pid].start}
    earlier = {pid: before[pid].waited_ns for pid in lasting}
    for pid in before.keys() - lasting:  # its parent also gets its time before the first reading
        if heir := next((one for one in _lineage(pid, before) if one in lasting), None):
            earlier[heir] += before[pid].used_ns + before[pid].waited_ns
    ticks = {}
    for pid, now in after.items():
        own = now.used_ns - (before[pid].used_ns if pid in lasting else 0)
        ticks[pid] = own // TICK_NS, max(0, now.waited_ns - earlier.get(pid, 0)) // TICK_NS
    return ticks
