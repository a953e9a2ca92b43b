"""Identify processes, find their descendants, and send them signals safely.

PIDs get reused, so a process is identified by both its PID and its start time.

This reads /proc for what faults need and psutil lacks: a start time that can be stored, because it
ignores steps of the clock, the states of threads, pending signals, CPU time in nanoseconds, and a
way to find a process's children without reading every process on the machine.
"""

import os
import signal
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")
#: The states of a process that has exited.
GONE = "ZX"
#: Whether the kernel lists each thread's children, as those of all major distributions do.
LISTS_CHILDREN = os.path.exists("/proc/thread-self/children")

# The positions of fields in /proc/PID/stat, counted from the one after the name. See proc(5).
_STATE = 0
_PARENT = 1
_TERMINAL = 4
_CHILDREN_USER_TIME = 13
_CHILDREN_SYSTEM_TIME = 14
_THREADS = 17
_START_TIME = 19


class Process(NamedTuple):
    """A snapshot of a process.

    `start` is in clock ticks since boot, and `state` is the kernel's one-letter state code.
    `waited_ns` is the CPU time of the process's exited children.
    The defaults describe a process that does not exist.
    """

    pid: int
    start: int = 0
    parent: int = 0
    name: str = ""
    state: str = "X"
    threads: int = 0
    has_terminal: bool = False
    waited_ns: int = 0

    @property
    def is_alive(self) -> bool:
        # A process whose first thread has exited looks like a zombie while its other threads run.
        return self.state not in GONE or self.threads > 1

    def send(self, number: signal.Signals) -> None:
        """Send a signal if the process is still running. This is safe against PID reuse."""
        # Open the pidfd before checking the start time. If that still matches, the pidfd refers to
        # this process, even if the PID is reused before the signal is sent.
        pidfd = _open_pidfd(self.pid)
        try:
            if not find(self.pid, self.start).is_alive:
                return
            with suppress(ProcessLookupError, PermissionError):  # it exited or switched users
                if pidfd is None:
                    os.kill(self.pid, number)
                else:
                    signal.pidfd_send_signal(pidfd, number)
        finally:
            if pidfd is not None:
                os.close(pidfd)


def _open_pidfd(pid: int) -> int | None:
    try:
        return os.pidfd_open(pid)
    except (AttributeError, OSError):  # no pidfd support, or the process has exited
        return None


def look(pid: int) -> Process:
    """Return the current state of a process."""
    process = parse_stat(pid, read(pid, "stat"))

    # If only the first thread has exited, the kernel reports a zombie, so ask the last thread.
    has_lost_first_thread = process.state == "Z" and process.threads > 1
    if has_lost_first_thread and (states := thread_states(pid)):
        return process._replace(state=states[-1])
    return process


def find(pid: int, start: int) -> Process:
    """Look up a process by PID and start time.

    The process is reported as dead if its PID now belongs to another process.
    """
    process = look(pid)
    return process if process.start == start else Process(pid)


def all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def all_processes() -> list[Process]:
    """Return all processes on this machine, oldest first."""
    seen: dict[int, Process] = {}
    # List again until nothing is new, because a process may fork and exit before we look at it.
    while new := set(all_pids()) - seen.keys():
        seen |= {pid: look(pid) for pid in sorted(new)}
    return _oldest_first(seen.values())


def children(pid: int) -> list[Process]:
    """Return the children of all of a process's threads."""
    candidates = map(look, _child_pids(pid)) if LISTS_CHILDREN else all_processes()
    # A child may have exited, and its PID may have been reused, since it was listed.
    return [child for child in candidates if child.parent == pid]


def possible_descendants(pid: int) -> list[Process]:
    """Return processes that include all of a process's descendants, oldest first.

    The caller must check their parents, because a PID may be reused after it has been listed.
    """
    if not LISTS_CHILDREN:
        return all_processes()

    seen: dict[int, Process] = {}
    to_list = {pid}
    while to_list:
        parent = to_list.pop()
        for child in set(_child_pids(parent)) - seen.keys():
            seen[child] = look(child)
            if seen[child].is_alive:
                to_list.add(child)
            else:  # it may have left orphans, which have since been adopted
                to_list.update((parent, pid))
    return _oldest_first(seen.values())


def _child_pids(pid: int) -> list[int]:
    listing = b" ".join(read(pid, f"task/{thread}/children") for thread in thread_ids(pid))
    return [int(word) for word in listing.split()]


def _oldest_first(processes: Iterable[Process]) -> list[Process]:
    return sorted(processes, key=lambda process: (process.start, process.pid))


def thread_states(pid: int) -> list[str]:
    return [parse_stat(pid, read(pid, f"task/{thread}/stat")).state for thread in thread_ids(pid)]


def is_thread_alive(thread: int) -> bool:
    return parse_stat(thread, read(thread, f"task/{thread}/stat")).state not in GONE


def command_line(pid: int) -> list[str]:
    return os.fsdecode(read(pid, "cmdline")).split("\0")


def has_signal(pid: int, mask: str, number: signal.Signals) -> bool:
    """Return True if signal `number` is set in one of a process's signal masks.

    `mask` is "ShdPnd" for pending signals, or "SigCgt" for signals that have a handler.
    """
    _, _, after_label = read(pid, "status").partition(f"\n{mask}:".encode())
    words = after_label.split(maxsplit=1)
    if not words:  # the process has exited
        return False

    # The mask is a hexadecimal number, whose lowest bit stands for signal 1.
    bits = int(words[0], 16)
    return bool(bits & (1 << (number - 1)))


def cpu_ns(pid: int) -> int:
    """Return the CPU time that a process has used, or 0 if it has exited."""
    clock_id = (~pid << 3) | 2  # the result of clock_getcpuclockid(3), which Python lacks
    try:
        return time.clock_gettime_ns(clock_id)
    except OSError:
        return 0


def read(pid: int, name: str) -> bytes:
    """Return the content of /proc/PID/NAME, or b"" if the process has exited or is hidden."""
    with suppress(OSError), open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
        return file.readall()
    return b""


def thread_ids(pid: int) -> list[int]:
    with suppress(OSError):
        return [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    return []


def parse_stat(pid: int, stat: bytes) -> Process:
    """Parse the content of /proc/PID/stat, which is empty if the process does not exist."""
    # The line starts with "PID (NAME)", and the name may contain anything, even parentheses.
    pid_and_name, _, rest = stat.decode(errors="replace").rpartition(")")
    fields = rest.split()
    if not fields:
        return Process(pid)

    _, _, name = pid_and_name.partition(" (")
    children_ticks = int(fields[_CHILDREN_USER_TIME]) + int(fields[_CHILDREN_SYSTEM_TIME])
    return Process(
        pid,
        start=int(fields[_START_TIME]),
        parent=int(fields[_PARENT]),
        name=name,
        state=fields[_STATE],
        threads=int(fields[_THREADS]),
        has_terminal=fields[_TERMINAL] != "0",
        waited_ns=children_ticks * TICK_NS,
    )
