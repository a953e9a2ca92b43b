"""Track group membership in a plain directory when cgroups are unavailable.

Each member is an empty file named PID-START. Child processes join their parent's group and remain
in it after the parent exits.
"""

import os
import signal
from pathlib import Path

from cgroups import processes
from cgroups.processes import Process


def file_name(process: Process) -> str:
    return f"{process.pid}-{process.start}"


def members(group: Path) -> list[Process]:
    """Add any new child processes to the group, and return all of its members."""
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
    """Return the total CPU time used by a group's processes and their exited children."""
    return sum(processes.cpu_ns(process.pid) + process.waited_ns for process in group)


def resume(process: Process) -> None:
    """Resume a process that we stopped, unless another program has also stopped it.

    We can detect the other program's SIGSTOP because it stays pending while the process is stopped.
    """
    is_stopped = processes.look(process.pid).state == "T"
    if not (is_stopped and processes.has_signal(process.pid, "ShdPnd", signal.SIGSTOP)):
        process.send(signal.SIGCONT)
