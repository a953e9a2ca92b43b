"""The processes of a group that is a folder, and signals that reach no other process.

Each process is an empty file PID-START. Its start is in clock ticks since boot: process ids are
reused. Children enter the group of their parent, and stay when it ends.
"""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")


class Process(NamedTuple):
    """`state` is the kernel's letter, `waited_ns` the CPU time of its children that have ended."""

    pid: int
    start: int
    parent: int
    state: str
    waited_ns: int

    @property
    def name(self) -> str:
        return f"{self.pid}-{self.start}"


def look(pid: int) -> Process:
    """Return the process as it is now, with the start 0 if there is none."""
    if not (fields := _stat(f"/proc/{pid}")):
        return Process(pid, 0, 0, "X", 0)
    if fields[0] == b"Z" and int(fields[17]) > 1:  # only its first thread has ended
        with suppress(OSError, IndexError):
            fields[0] = _stat(f"/proc/{pid}/task/{os.listdir(f'/proc/{pid}/task')[-1]}")[0]
    waited_ns = (int(fields[13]) + int(fields[14])) * TICK_NS
    return Process(pid, int(fields[19]), int(fields[1]), fields[0].decode(), waited_ns)


def _stat(folder: str) -> list[bytes]:
    # The second field is the program's name in parentheses, which may contain anything.
    return read(f"{folder}/stat").rpartition(b")")[2].split()


def members(group: Path) -> list[Process]:
    """Return the group's processes, after their new children entered; [] without the group."""
    try:
        names = [name for name in os.listdir(group) if name[0].isdigit()]
    except FileNotFoundError:
        return []
    found, known = [], set(names)
    while names:
        name = names.pop()
        process = look(int(name.partition("-")[0]))
        if name != process.name:
            (group / name).unlink(missing_ok=True)
            continue
        found.append(process)
        for child in map(look, _children(process.pid)):
            if child.parent == process.pid and child.name not in known:
                (group / child.name).touch()
                known.add(child.name)
                names.append(child.name)
    return found


def cpu_ns(processes: list[Process]) -> int:
    """Return the CPU time of the processes and of their children that have ended."""
    return sum(_clock_ns(process.pid) + process.waited_ns for process in processes)


def resume(process: Process) -> None:
    """Continue a process that we have stopped, unless somebody else has stopped it too.

    The kernel keeps a second SIGSTOP pending until the process is continued.
    """
    state, status = look(process.pid).state, read(f"/proc/{process.pid}/status")
    pending = int(status.partition(b"\nShdPnd:")[2].split(maxsplit=1)[0], 16) if status else 0
    if not pending >> signal.SIGSTOP - 1 & 1 or state != "T":
        send(signal.SIGCONT, process)


def send(number: signal.Signals, process: Process) -> None:
    try:
        handle = os.pidfd_open(process.pid)
    except (AttributeError, OSError):  # Python or the kernel lacks it, or the process has ended
        handle = None
    try:
        with suppress(OSError):  # it has ended
            if look(process.pid).start != process.start:
                return
            if handle is None:
                os.kill(process.pid, number)
            else:
                signal.pidfd_send_signal(handle, number)
    finally:
        if handle is not None:
            os.close(handle)


def _clock_ns(pid: int) -> int:
    try:
        return time.clock_gettime_ns(~pid << 3 | 2)  # as clock_getcpuclockid(3) makes it
    except OSError:
        return 0


def _children(pid: int) -> list[int]:
    children: list[bytes] = []
    with suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            children += read(f"/proc/{pid}/task/{thread}/children").split()
    return list(map(int, children))


def read(path: str) -> bytes:
    """Return the content of a small file, b"" without it. Python's `open` takes longer."""
    with suppress(FileNotFoundError, ProcessLookupError):
        file = os.open(path, os.O_RDONLY)
        try:
            return os.read(file, 1 << 16)
        finally:
            os.close(file)
    return b""
