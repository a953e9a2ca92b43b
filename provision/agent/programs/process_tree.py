"""Find and signal all of a program's processes.

Signalling the process group is not enough, because daemons and PostgreSQL backends leave the group.
Instead, we search from the program's parent process, the reaper (reaper.py). The reaper adopts
orphans, so all of the program's processes remain its descendants. Unlike cgroups and PID
namespaces, this needs no privileges.
"""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from cgroups import processes
from cgroups.processes import Process
from faultline_common.waiting import attempts, wait_until

#: The signal that tells a reaper to kill its program without recording an unexpected exit.
KILL_PROGRAM = signal.SIGUSR1
#: How long a program gets to exit after SIGTERM.
STOP_SECONDS = 10.0
#: How long to wait for a signal to take effect.
EFFECT_SECONDS = 30.0
POLL_SECONDS = 0.005
#: How often to look after sending SIGSTOP or SIGKILL, which usually take effect at once.
QUICK_POLL_SECONDS = 0.001
#: The states of a process that is stopped, by a signal or a debugger.
STOPPED = "Tt"
STOPPED_OR_GONE = STOPPED + processes.GONE


def descendants(pid: int) -> list[Process]:
    """Return a process's live descendants.

    Parents come before their children, and siblings are ordered by age.
    """
    children = defaultdict(list)
    for process in processes.possible_descendants(pid):
        children[process.parent].append(process)

    tree = children.pop(pid, [])
    for process in tree:  # the list grows as we go, so this visits every generation
        tree.extend(children.pop(process.pid, []))
    return [process for process in tree if process.is_alive]


def is_reaper(pid: int) -> bool:
    words = processes.command_line(pid)
    match words:
        case [_python, "-I", "-m", module, *_] if module.endswith(".reaper"):
            # A reaper's child has the same command line until it has run prepare.py.
            return words != processes.command_line(processes.look(pid).parent)
    return False


def main_process(pid: int) -> Process:
    """Return a program's main process, given the PID that supervisord reports.

    If the program runs under reaper.py, supervisord reports the reaper's PID, so this returns the
    reaper's first child.
    """
    members = descendants(pid) if is_reaper(pid) else []
    return members[0] if members else processes.look(pid)


def of(main: Process, *, with_children: bool = False) -> ProcessTree:
    """Return the processes that a fault should affect, given a program's main process.

    A fault in a user's program affects all of its processes, including orphans (see reaper.py). A
    fault in a built-in program affects only the main process, unless `with_children` is set.
    """
    if is_reaper(main.parent):
        return ProcessTree(processes.look(main.parent), with_top=False)
    return ProcessTree(main, with_top=True, with_descendants=with_children)


def kill_program(main: Process, *, with_children: bool = False) -> None:
    """Kill a program's processes, and wait until the exit is visible to supervisord."""
    tree = of(main, with_children=with_children)
    has_reaper = not tree.with_top  # a reaper is the top of its tree, but not a member
    if has_reaper:
        reaper = tree.top
        reaper.send(KILL_PROGRAM)
        reaper.send(signal.SIGCONT)  # `slow` or an early `pause` may have stopped it

    tree.kill()
    tree.await_exit()


def pause_alone(process: Process) -> None:
    """Pause a process, but let its children run."""
    ProcessTree(process, with_top=True, with_descendants=False).pause()


class ProcessTree(NamedTuple):
    """A set of processes to signal together: one process, its descendants, or both.

    Methods raise TimeoutError if a signal has no effect.
    """

    top: Process
    with_top: bool
    with_descendants: bool = True

    def members(self) -> list[Process]:
        """Return the live processes in the tree, parents first."""
        below = descendants(self.top.pid) if self.with_descendants else []

        # Check the top last. If it has exited, those may be the children of a process that reused
        # its PID.
        top = processes.find(self.top.pid, self.top.start)
        if not top.is_alive:
            return []
        return [top, *below] if self.with_top else below

    def pause(self) -> None:
        """Pause every process in the tree, including any that are forked in the meantime.

        The processes must still be stopped after POLL_SECONDS to count as paused, because the CPU
        limiter may have stopped one of them and be about to resume it.
        """
        for _ in attempts(EFFECT_SECONDS, QUICK_POLL_SECONDS):
            unpaused = self._unpaused()
            if not unpaused:
                time.sleep(POLL_SECONDS)
                unpaused = self._unpaused()
            if not unpaused:
                return

            for member in unpaused:
                member.send(signal.SIGSTOP)
        raise _no_effect(signal.SIGSTOP, unpaused)

    def _unpaused(self) -> list[Process]:
        members = self.members()
        return [member for member in members if not _is_stopped(member, members)]

    def resume(self) -> None:
        for member in reversed(self.members()):  # so that no parent sees a stopped child
            member.send(signal.SIGCONT)

    def kill(self, known_members: Iterable[Process] = ()) -> None:
        """Kill every process in the tree, and wait for them to exit.

        Any `known_members` are killed first, without the delay of searching for them.
        """
        members = list(known_members)
        _kill_together(members)

        for _ in attempts(EFFECT_SECONDS, QUICK_POLL_SECONDS):
            # A child can drop out of the tree when its parent dies, unless a reaper adopts the
            # child. We therefore keep track of the survivors, as well as searching the tree again.
            survivors = still_alive(members)
            members = _without_duplicates(survivors + self.members())
            if not members:
                return
            _kill_together(members)
        raise _no_effect(signal.SIGKILL, members)

    def await_exit(self) -> None:
        """Wait for the top process to exit after the tree has been killed."""
        if not wait_until(lambda: not still_alive([self.top]), EFFECT_SECONDS, QUICK_POLL_SECONDS):
            raise _no_effect(signal.SIGKILL, self.members() or [self.top])


def named(members: Iterable[Process]) -> str:
    return ", ".join(f"process {member.pid} ({member.name})" for member in members)


def still_alive(members: Iterable[Process]) -> list[Process]:
    """Look processes up again, and return the current state of those that have not exited."""
    current = (processes.find(member.pid, member.start) for member in members)
    return [process for process in current if process.is_alive]


def _without_duplicates(members: list[Process]) -> list[Process]:
    by_identity = {(member.pid, member.start): member for member in members}
    return list(by_identity.values())


def _is_stopped(member: Process, members: list[Process]) -> bool:
    """Return True if all of a process's threads are stopped and another SIGSTOP is pending.

    The CPU limiter in cgroups/signals.py also stops and resumes processes. The pending signal tells
    the limiter to leave this process paused.
    """
    if not processes.has_signal(member.pid, "ShdPnd", signal.SIGSTOP):
        return False

    idle_states = set(STOPPED_OR_GONE)
    has_stopped_child = any(other.parent == member.pid and other.state == "T" for other in members)
    if has_stopped_child:
        idle_states.add("D")  # after vfork, a parent waits in this state until its child continues

    return idle_states.issuperset(processes.thread_states(member.pid))


def _kill_together(members: list[Process]) -> None:
    """Kill processes, stopping them all first so that none can react to another's death."""
    for member in members:
        member.send(signal.SIGSTOP)
    for member in reversed(members):
        member.send(signal.SIGKILL)


def _no_effect(number: signal.Signals, members: list[Process]) -> TimeoutError:
    return TimeoutError(f"{number.name} had no effect on {named(members)}.")
