"""The processes of a group that is a plain folder.

Each process is an empty file PID-START. Children enter the group of their parent, and stay when it
ends.
"""

import os
import signal
from pathlib import Path

from cgroups import processes
from cgroups.processes import Process


def file_name(process: Process) -> str:
    return f"{process.pid}-{process.start}"


def members(group: Path) -> list[Process]:
    """Return the group's processes, after their new children entered; [] without the group."""
    try:
        names = [name for name in os.listdir(group) if name[0].isdigit()]
    except FileNotFoundError:
        return []
    found, known = [], set(names)
    while names:
        name = names.pop()
        process = processes.look(int(name.partition("-")[0]))
        if name != file_name(process):
            (group / name).unlink(missing_ok=True)
            continue
        found.append(process)
        for child in set(map(file_name, processes.children(process.pid))) - known:
            (group / child).touch()
            known.add(child)
            names.append(child)
    return found


def cpu_ns(group: list[Process]) -> int:
    """Return the CPU time of the processes and of their children that have ended."""
    return sum(processes.cpu_ns(process.pid) + process.waited_ns for process in group)


def resume(process: Process) -> None:
    """Continue a process that we have stopped, unless somebody else has stopped it too.

    The kernel keeps a second SIGSTOP pending until the process is continued.
    """
    is_stopped = processes.look(process.pid).state == "T"
    if not (is_stopped and processes.has_signal(process.pid, "ShdPnd", signal.SIGSTOP)):
        process.send(signal.SIGCONT)
