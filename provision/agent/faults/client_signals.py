"""Pause or kill a client that a test started with `cluster.clients()`.

Clients do not run under supervisord. Instead, each has a parent process that restarts it after a
kill (faultline/testing/clients/client_process.py). The parent's command line ends with MARKER, the
host's data directory and the client's process name, such as "client-1".
"""

import os
import signal
from contextlib import suppress

from cgroups import processes
from cgroups.common.waiting import attempts
from cgroups.processes import Process
from provision.agent.fault_records import Record
from provision.agent.faults.fault import Fault
from provision.agent.faults.program_faults import RESUMED, Pause, target, was_resumed
from provision.agent.programs.process_tree import (
    EFFECT_SECONDS,
    KILL_PROGRAM,
    POLL_SECONDS,
    ProcessTree,
    descendants,
)

MARKER = "faultline-client"


def running_clients(folder: str) -> dict[str, Process]:
    """Return the parent process of each client on a local host, by process name."""
    found: dict[str, Process] = {}
    for process in processes.all_processes():  # oldest first, so parents precede their forks
        words = processes.command_line(process.pid)
        if words[3:5] == [MARKER, folder]:
            # Another user's cluster can have the same path in a different mount namespace.
            cluster = os.path.dirname(folder)
            with suppress(OSError):
                if os.path.samefile(
                    f"/proc/{process.pid}/root{os.path.realpath(cluster)}", cluster
                ):
                    found.setdefault(words[5], process)
    return found


def _identify(folder: str, name: str) -> list[int]:
    """Return a client's PID and start time. Raises OSError if it is not running."""
    for _ in attempts(EFFECT_SECONDS, POLL_SECONDS):  # the parent may be about to restart it
        parent = running_clients(folder).get(name)
        if not parent or parent.state == "T":
            break
        if members := descendants(parent.pid):
            return [members[0].pid, members[0].start]
    raise OSError(f"{name} is not running. It has finished, or another fault is keeping it down.")


def _tree(client: Process) -> ProcessTree:
    return ProcessTree(processes.look(client.parent), with_top=False)


class PauseClient(Pause):
    """Pause a client and its children with SIGSTOP."""

    program: str

    def prepare(self, folder: str) -> list[int]:
        return _identify(folder, self.program)

    def inject(self, folder: str, record: Record) -> None:
        _tree(target(record)).pause()

    def heal(self, folder: str, record: Record) -> None:
        if (client := processes.find(*record.before)).is_alive:
            _tree(client).resume()

    def check(self, folder: str, record: Record) -> str:
        is_resumed = was_resumed(_tree(target(record)))
        return RESUMED if is_resumed and not self.is_over(folder, record) else ""


class KillClient(Fault):
    """Kill a client and its children. To keep the client down, its parent is left paused."""

    program: str
    keep_down: bool = False

    def prepare(self, folder: str) -> list[int]:
        return _identify(folder, self.program)

    def inject(self, folder: str, record: Record) -> None:
        tree = _tree(target(record))
        try:
            # Pause the parent first, so that we cannot kill the client's replacement as well.
            ProcessTree(tree.top, with_top=True, with_descendants=False).pause()
            tree.top.send(KILL_PROGRAM)
            tree.kill()
        finally:
            if not self.keep_down:
                tree.top.send(signal.SIGCONT)

    def heal(self, folder: str, record: Record) -> None:
        self._parent(record).send(signal.SIGCONT)

    def is_over(self, folder: str, record: Record) -> bool:
        return not self._parent(record).is_alive

    def _parent(self, record: Record) -> Process:
        """Find the parent through the client, which remains a zombie while its parent is paused."""
        parent = processes.look(processes.find(*record.before).parent)
        return parent if MARKER in processes.command_line(parent.pid) else Process(0)
