"""Read process information from /proc, and send signals safely.

PIDs get reused, so a process is identified by both its PID and its start time.
"""

import os
import signal
import time
from contextlib import suppress
from typing import NamedTuple

TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")
#: The states of a process that has exited.
GONE = "ZX"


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
        try:
            handle = os.pidfd_open(self.pid)
        except (AttributeError, OSError):  # no pidfd support, or the process has exited
            handle = None
        try:
            if find(self.pid, self.start).is_alive:
                with suppress(ProcessLookupError, PermissionError):  # it exited or switched users
                    if handle is None:
                        os.kill(self.pid, number)
                    else:
                        signal.pidfd_send_signal(handle, number)
        finally:
            if handle is not None:
                os.close(handle)


def look(pid: int) -> Process:
    """Return the current state of a process."""
    process = parse_stat(pid, read(pid, "stat"))
    if process.state == "Z" and process.threads > 1:
        return process._replace(state=[process.state, *thread_states(pid)][-1])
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
    return sorted(seen.values(), key=lambda process: (process.start, process.pid))


def children(pid: int) -> list[Process]:
    listed = b" ".join(read(pid, f"task/{thread}/children") for thread in _threads(pid))
    return [child for child in map(look, map(int, listed.split())) if child.parent == pid]


def thread_states(pid: int) -> list[str]:
    return [parse_stat(pid, read(pid, f"task/{thread}/stat")).state for thread in _threads(pid)]


def command_line(pid: int) -> list[str]:
    return os.fsdecode(read(pid, "cmdline")).split("\0")


def has_signal(pid: int, mask: str, number: signal.Signals) -> bool:
    """Return True if signal `number` is set in one of a process's signal masks.

    `mask` is "ShdPnd" for pending signals, or "SigCgt" for signals that have a handler.
    """
    words = read(pid, "status").partition(f"\n{mask}:".encode())[2].split(maxsplit=1)
    return bool(words and int(words[0], 16) >> number - 1 & 1)


def cpu_ns(pid: int) -> int:
    """Return the CPU time that a process has used, or 0 if it has exited."""
    try:
        return time.clock_gettime_ns(~pid << 3 | 2)  # the clock ID of clock_getcpuclockid(3)
    except OSError:
        return 0


def read(pid: int, name: str) -> bytes:
    """Return the content of /proc/PID/NAME, or b"" if the process has exited or is hidden."""
    with suppress(OSError), open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
        return file.readall()
    return b""


def _threads(pid: int) -> list[str]:
    with suppress(OSError):
        return os.listdir(f"/proc/{pid}/task")
    return []


def parse_stat(pid: int, stat: bytes) -> Process:
    # The second field is the program's name in parentheses, and may contain anything.
    head, _, tail = stat.decode(errors="replace").rpartition(")")
    if not (fields := tail.split()):
        return Process(pid)
    return Process(
        pid,
        start=int(fields[19]),
        parent=int(fields[1]),
        name=head.partition(" (")[2],
        state=fields[0],
        threads=int(fields[17]),
        has_terminal=fields[4] != "0",
        waited_ns=(int(fields[13]) + int(fields[14])) * TICK_NS,
    )
