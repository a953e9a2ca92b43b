"""All processes of a program, and signals that reach every one of them.

A process group does not hold them: PostgreSQL's backends and daemons leave it. But a program's
reaper (reaper.py) adopts its orphans, so they all stay the reaper's descendants.
"""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from cgroups import processes
from cgroups.processes import Process

#: The signal that tells a reaper to kill its program without recording an unexpected exit.
KILL_PROGRAM = signal.SIGUSR1
#: Time that a program has to end after SIGTERM.
STOP_SECONDS = 10.0
#: Time limit for the effect of a signal.
EFFECT_SECONDS = 30.0
POLL_SECONDS = 0.005
#: The reaper's module, and its name in programs that an earlier version started.
REAPERS = ("provision.agent.programs.reaper", "faults.host.reaper")


def descendants(pid: int) -> list[Process]:
    """Return the living descendants of a process: parents before children, older ones first."""
    children = defaultdict(list)
    for process in processes.all_processes():
        children[process.parent].append(process)
    found = children.pop(pid, [])
    for process in found:
        found += children.pop(process.pid, [])
    return [process for process in found if process.is_alive]


def is_reaper(pid: int) -> bool:
    return processes.command_line(pid)[1:4] in (["-I", "-m", name] for name in REAPERS)


def main_process(pid: int) -> Process:
    """Return the process that a reaper has started, or process `pid` if that is not a reaper."""
    members = descendants(pid) if is_reaper(pid) else []
    return members[0] if members else processes.look(pid)


def of(main: Process, *, with_children: bool = False) -> ProcessTree:
    """Return the processes that a fault on a program must reach.

    For the user's programs, these are all descendants of the reaper. For the word count's, it is
    the main process alone, unless `with_children` is set.
    """
    if is_reaper(main.parent):
        return ProcessTree(processes.look(main.parent), with_top=False)
    return ProcessTree(main, with_top=True, with_descendants=with_children)


def kill_program(main: Process, *, with_children: bool = False) -> None:
    """Kill the processes that `of` selects, and wait until supervisord can see the exit."""
    tree = of(main, with_children=with_children)
    if not tree.with_top:
        tree.top.send(KILL_PROGRAM)
        tree.top.send(signal.SIGCONT)  # `slow` stops the reaper too, as does a pause at its start
    tree.kill()
    deadline = time.monotonic() + EFFECT_SECONDS
    while _alive([tree.top]):
        _wait(deadline, signal.SIGKILL, tree.members() or [tree.top])


class ProcessTree(NamedTuple):
    """A process, its descendants, or both. Methods raise TimeoutError if one does not react."""

    top: Process
    with_top: bool
    with_descendants: bool = True

    def members(self) -> list[Process]:
        """Return the living members, parents first."""
        below = descendants(self.top.pid) if self.with_descendants else []
        if not (top := _alive([self.top])):
            return []
        return top + below if self.with_top else below

    def pause(self) -> None:
        """Stop all members, including those that are forked meanwhile."""
        deadline = time.monotonic() + EFFECT_SECONDS
        stopped_before: set[int] = set()
        while True:
            members = self.members()
            stopped = {member.pid for member in members if _is_stopped(member, members)}
            # Twice in a row: the loop that slows by signals may have been about to continue one.
            if not (running := [one for one in members if one.pid not in stopped & stopped_before]):
                return
            for member in running:
                member.send(signal.SIGSTOP)
            stopped_before = stopped
            _wait(deadline, signal.SIGSTOP, running)

    def resume(self) -> None:
        for member in reversed(self.members()):  # so that no parent sees a stopped child
            member.send(signal.SIGCONT)

    def kill(self) -> None:
        """Kill all members, and wait until they are gone."""
        deadline = time.monotonic() + EFFECT_SECONDS
        members: list[Process] = []
        # Without a reaper, the death of a parent takes its children out of the tree.
        while members := list({m[:2]: m for m in [*_alive(members), *self.members()]}.values()):
            # All stop first, so that none acts on the death of another.
            for member in members:
                member.send(signal.SIGSTOP)
            for member in reversed(members):
                member.send(signal.SIGKILL)
            _wait(deadline, signal.SIGKILL, members)


def named(members: Iterable[Process]) -> str:
    return ", ".join(f"process {member.pid} ({member.name})" for member in members)


def _alive(members: list[Process]) -> list[Process]:
    return [now for old in members if (now := processes.find(old.pid, old.start)).is_alive]


def _is_stopped(member: Process, members: list[Process]) -> bool:
    """Return True if no thread of a process runs, and another SIGSTOP is pending.

    The loop that slows by signals (cgroups/slowing.py) continues no such process.
    """
    idle = {"T", "t", *processes.GONE}
    if any(one.parent == member.pid and one.state == "T" for one in members):
        idle.add("D")  # after vfork, a parent waits in this state until its child continues
    is_idle = idle.issuperset(processes.thread_states(member.pid))
    return is_idle and processes.has_signal(member.pid, "ShdPnd", signal.SIGSTOP)


def _wait(deadline: float, number: signal.Signals, members: list[Process]) -> None:
    if time.monotonic() > deadline:
        raise TimeoutError(f"{number.name} had no effect on {named(members)}.")
    time.sleep(POLL_SECONDS)
