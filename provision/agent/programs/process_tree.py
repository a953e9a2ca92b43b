"""All processes of a program, and signals that reach every one of them.

A process group does not hold them: PostgreSQL's backends and daemons leave it. But a program's
reaper (reaper.py) adopts its orphans, so they all stay the reaper's descendants.
"""

from __future__ import annotations

import os
import signal
import time
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from . import processes

#: The signal that has a reaper kill its program, and take that for no exit of the program's own.
KILL_PROGRAM = signal.SIGUSR1
#: Time that a program has to end after SIGTERM.
STOP_SECONDS = 10.0
REAPER = [b"-I", b"-m", b"faults.host.reaper"]


class Member(NamedTuple):
    """A process. `start` is in clock ticks since boot, `state` is the kernel's letter."""

    start: int
    pid: int
    parent: int
    name: str
    state: str
    threads: int

    @property
    def lives(self) -> bool:
        """A process whose first thread has ended looks like a zombie, but its others run."""
        return self.state not in processes.GONE or self.threads > 1

    def send(self, number: signal.Signals) -> None:
        processes.post(number, self.pid, self.start)


def look(pid: int | str) -> Member | None:
    """Return a process, or the thread PID/task/ID; None if there is none."""
    # The second field is the program's name in parentheses, which may contain anything.
    head, _, tail = _read(f"/proc/{pid}/stat").decode(errors="replace").rpartition(")")
    if not (fields := tail.split()):
        return None
    number, _, name = head.partition(" (")
    return Member(int(fields[19]), int(number), int(fields[1]), name, fields[0], int(fields[17]))


def descendants(pid: int) -> list[Member]:
    """Return the living descendants of a process: parents before children, older ones first."""
    seen: dict[str, Member | None] = {}
    # List again until nothing is new: a process may fork and end before it is looked at.
    while new := set(filter(str.isdigit, os.listdir("/proc"))) - seen.keys():
        seen |= {name: look(name) for name in sorted(new, key=int)}
    children = defaultdict(list)
    for member in sorted(filter(None, seen.values())):
        children[member.parent].append(member)
    found = children.pop(pid, [])
    for member in found:
        found += children.pop(member.pid, [])
    return [member for member in found if member.lives]


def is_reaper(pid: int) -> bool:
    return _read(f"/proc/{pid}/cmdline").split(b"\0")[1:4] == REAPER


def main_process(pid: int) -> int:
    """Return the process that a reaper has started; `pid` itself if that is no reaper."""
    members = descendants(pid) if is_reaper(pid) else []
    return members[0].pid if members else pid


def of(main: Member) -> Family:
    """Return the processes of a program. Its reaper is none: that must end a paused program."""
    reaper = look(main.parent) if is_reaper(main.parent) else None
    return Family(reaper or main, with_top=not reaper)


def send(number: signal.Signals, pid: int, start: int) -> bool:
    """Send STOP, CONT or KILL to the program of a main process; False when that process is gone.

    STOP and KILL wait until all its processes have stopped, or are gone. Raises TimeoutError, which
    names those that have not.
    """
    if not (main := look(pid)) or main.start != start or not main.lives:
        return False
    family = of(main)
    if number == signal.SIGSTOP:
        family.pause()
    elif number == signal.SIGCONT:
        for member in reversed(family.members()):  # so no parent sees a child that is stopped
            member.send(number)
    elif family.with_top:
        family.kill()
    else:
        family.top.send(KILL_PROGRAM)
        family.top.send(signal.SIGCONT)  # `slow` stops it too, as does a pause during its start
        family.kill()
        # For supervisord the program runs until then.
        deadline = time.monotonic() + processes.EFFECT_SECONDS
        while _left([family.top]):
            _wait(deadline, number, family.members() or [family.top])
    return True


class Family(NamedTuple):
    """The descendants of a process, with or without that one."""

    top: Member
    with_top: bool

    def members(self) -> list[Member]:
        """Return the living members, parents first."""
        below, now = descendants(self.top.pid), look(self.top.pid)
        if not now or now.start != self.top.start:
            return []
        return [now, *below] if self.with_top and now.lives else below

    def pause(self) -> None:
        """Stop all, also those that are forked meanwhile. Raises TimeoutError."""
        deadline = time.monotonic() + processes.EFFECT_SECONDS
        stood: set[int] = set()
        while True:
            members = self.members()
            stands = {member.pid for member in members if _stands(member, members)}
            # Twice in a row: the loop that slows by signals may have been about to continue one.
            if not (running := [one for one in members if one.pid not in stands & stood]):
                return
            for member in running:
                member.send(signal.SIGSTOP)
            stood = stands
            _wait(deadline, signal.SIGSTOP, running)

    def kill(self) -> None:
        """Kill all, and wait until they are gone. Raises TimeoutError."""
        deadline = time.monotonic() + processes.EFFECT_SECONDS
        members: list[Member] = []
        # Without a reaper, the death of a parent takes its children out of the family.
        while members := list({m[:2]: m for m in [*_left(members), *self.members()]}.values()):
            # All stop first, so that none acts on the death of another.
            for member in members:
                member.send(signal.SIGSTOP)
            for member in reversed(members):
                member.send(signal.SIGKILL)
            _wait(deadline, signal.SIGKILL, members)


def named(members: Iterable[Member]) -> str:
    return ", ".join(f"process {member.pid} ({member.name})" for member in members)


def _left(members: list[Member]) -> list[Member]:
    return [m for m in members if (now := look(m.pid)) and now.start == m.start and now.lives]


def _stands(member: Member, members: list[Member]) -> bool:
    """Return True if no thread of a process runs, and another SIGSTOP is pending.

    The loop that slows by signals (cgroups/slowing.py) continues no such process.
    """
    states = set()
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{member.pid}/task"):
            states |= {one.state} if (one := look(f"{member.pid}/task/{thread}")) else set()
    # After vfork a parent waits in state D for its child, and cannot stop if that has stopped.
    waits = "D" * any(one.parent == member.pid and one.state == "T" for one in members)
    return states <= set(f"Tt{processes.GONE}{waits}") and processes.has_stop_pending(member.pid)


def _wait(deadline: float, number: signal.Signals, members: list[Member]) -> None:
    if time.monotonic() > deadline:
        raise TimeoutError(f"{number.name} had no effect on {named(members)}")
    time.sleep(processes.POLL_SECONDS)


def _read(path: str) -> bytes:
    with suppress(OSError), open(path, "rb", buffering=0) as file:
        return file.read(4096)
    return b""
