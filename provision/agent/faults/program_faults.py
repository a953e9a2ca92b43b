"""Kill, pause or stop a supervised program, or a client that a test started.

`record.before` holds the PID and start time of the main process, so that a restarted process is
never signalled by mistake.

The clients of `cluster.clients()` do not run under supervisord. Instead, each has a parent process
that restarts it after a kill (faultline/testing/clients/client_process.py). The parent's command
line contains MARKER, the host's data directory and the client's process name, such as "client-1".
Because the agent injects their faults, a paused client is resumed even if pytest dies.
"""

import os
import signal
from contextlib import suppress
from typing import ClassVar

from cgroups import processes
from cgroups.processes import Process
from faultline_common.waiting import attempts
from provision.agent.fault_records import Record
from provision.agent.faults.fault import Fault
from provision.agent.programs import lifecycle, process_tree, supervisord
from provision.agent.programs.process_tree import EFFECT_SECONDS, POLL_SECONDS, ProcessTree

MARKER = "faultline-client"
RESUMED = "something else resumed the process"


def identify(folder: str, program: str) -> list[int]:
    """Return the PID and start time of a program's main process.

    Raises OSError if the program is not running.
    """
    main = supervisord.main_process(folder, program)
    if not main.is_alive:
        raise OSError(f"{program} is not running. Run `fab status` to see why.")
    return [main.pid, main.start]


def recorded_process(record: Record) -> Process:
    """Look up the process that `identify` named for a fault. It may have exited since."""
    return processes.find(*record.before)


def target(record: Record) -> Process:
    """Return the process that a fault targets. Raises OSError if the process has exited."""
    main = recorded_process(record)
    if not main.is_alive:
        raise OSError(f"Process {main.pid} exited before it could be signalled. Try again.")
    return main


def _was_resumed(tree: ProcessTree) -> bool:
    """Return True if one of a paused program's processes has received SIGCONT."""
    for member in tree.members():
        # Pausing leaves a second SIGSTOP pending. SIGCONT discards it, but being killed does not.
        if processes.has_signal(member.pid, "ShdPnd", signal.SIGSTOP):
            continue
        state = processes.find(member.pid, member.start).state
        if state not in process_tree.STOPPED_OR_GONE:
            return True
    return False


def _resume(record: Record, *, with_children: bool = False) -> None:
    if not record.before:  # a plain stop identifies no process
        return
    main = recorded_process(record)
    if main.is_alive:
        process_tree.of(main, with_children=with_children).resume()


class Kill(Fault):
    """Kill a program with SIGKILL and let supervisord restart it."""

    program: str

    def prepare(self, folder: str) -> list[int]:
        return identify(folder, self.program)

    def inject(self, folder: str, record: Record) -> None:
        process_tree.kill_program(target(record))


class Pause(Fault):
    """Pause a program with SIGSTOP. If the process dies, its replacement runs normally."""

    program: str

    def prepare(self, folder: str) -> list[int]:
        return identify(folder, self.program)

    def inject(self, folder: str, record: Record) -> None:
        process_tree.of(target(record)).pause()

    def heal(self, folder: str, record: Record) -> None:
        _resume(record)

    def check(self, folder: str, record: Record) -> str:
        """Return RESUMED if someone else has resumed the program, or "" if all is as expected."""
        tree = process_tree.of(target(record))
        if not _was_resumed(tree):
            return ""

        # We resume a paused program ourselves when it has to shut down, so that is no surprise.
        is_stopping = supervisord.info(folder, self.program)["statename"] == "STOPPING"
        if is_stopping or self.is_over(folder, record):
            return ""
        return RESUMED

    def is_over(self, folder: str, record: Record) -> bool:
        return not recorded_process(record).is_alive


class Stop(Fault):
    """Stop a program with SIGTERM (or SIGKILL if `kill` is set) and keep it down."""

    inherits: ClassVar[bool] = True  # a program that is down has no process to identify

    program: str
    kill: bool = False

    def timeout(self) -> float:
        return lifecycle.LONGEST_STOP_SECONDS

    def prepare(self, folder: str) -> list[int]:
        return identify(folder, self.program) if self.kill else []

    def inject(self, folder: str, record: Record) -> None:
        if self.kill:  # halt the program at once, because dealing with supervisord takes a while
            for member in process_tree.of(recorded_process(record)).members():
                member.send(signal.SIGSTOP)
        lifecycle.stop(folder, [self.program], kill=self.kill)

    def heal(self, folder: str, record: Record) -> None:
        _resume(record, with_children=True)  # an interrupted kill may have left the program paused
        if self.kill:
            lifecycle.resume_reaper(folder, self.program)
        lifecycle.start(folder, [self.program], ending=[record.id])

    def check(self, folder: str, record: Record) -> str:
        # After the deadline, healing another fault may start the program.
        if self.is_over(folder, record) and not record.has_expired:
            return "something else started the program"
        return ""

    def is_over(self, folder: str, record: Record) -> bool:
        """Return True if the program was restarted externally, for example with supervisorctl."""
        with suppress(OSError):
            return supervisord.info(folder, self.program)["statename"] in supervisord.UP_STATES
        return False


def running_clients(folder: str) -> dict[str, Process]:
    """Return the parent process of each client on a local host, by process name."""
    candidates = []
    for pid in processes.all_pids():
        match processes.command_line(pid):
            case [_, _, _, marker, host_folder, name, *_] if marker == MARKER:
                if host_folder == folder and _shares_cluster(pid, folder):
                    candidates.append((name, processes.look(pid)))

    # A client is a fork of its parent, and so has the same command line. The parent is older.
    parents: dict[str, Process] = {}
    for name, process in sorted(candidates, key=lambda pair: (pair[1].start, pair[1].pid)):
        parents.setdefault(name, process)
    return parents


def _shares_cluster(pid: int, folder: str) -> bool:
    """Return True if a process sees the same cluster directory as we do.

    Another user's cluster can have the same path in a different mount namespace.
    """
    cluster = os.path.dirname(folder)
    in_its_namespace = f"/proc/{pid}/root{os.path.realpath(cluster)}"
    with suppress(OSError):
        return os.path.samefile(in_its_namespace, cluster)
    return False


def _identify_client(folder: str, name: str) -> list[int]:
    """Return a client's PID and start time. Raises OSError if it is not running."""
    for _ in attempts(EFFECT_SECONDS, POLL_SECONDS):  # the parent may be about to restart it
        parent = running_clients(folder).get(name)
        if not parent or parent.state == "T":  # a paused parent restarts nothing
            break
        if members := process_tree.descendants(parent.pid):
            client = members[0]
            return [client.pid, client.start]
    raise OSError(f"{name} is not running. It has finished, or another fault is keeping it down.")


def _client_tree(client: Process) -> ProcessTree:
    return ProcessTree(processes.look(client.parent), with_top=False)


class PauseClient(Pause):
    """Pause a client and its children with SIGSTOP."""

    program: str

    def prepare(self, folder: str) -> list[int]:
        return _identify_client(folder, self.program)

    def inject(self, folder: str, record: Record) -> None:
        _client_tree(target(record)).pause()

    def heal(self, folder: str, record: Record) -> None:
        client = recorded_process(record)
        if client.is_alive:
            _client_tree(client).resume()

    def check(self, folder: str, record: Record) -> str:
        is_resumed = _was_resumed(_client_tree(target(record)))
        return RESUMED if is_resumed and not self.is_over(folder, record) else ""


class KillClient(Fault):
    """Kill a client and its children. To keep the client down, its parent is left paused."""

    program: str
    keep_down: bool = False

    def prepare(self, folder: str) -> list[int]:
        return _identify_client(folder, self.program)

    def inject(self, folder: str, record: Record) -> None:
        client = target(record)
        tree = _client_tree(client)
        parent = tree.top
        try:
            # The parent restarts a client that dies. Pause the parent, so that we do not kill the
            # new client as well.
            process_tree.pause_alone(parent)
            parent.send(process_tree.KILL_PROGRAM)  # tell the parent that the exit is expected
            tree.kill()
        finally:
            if not self.keep_down:
                parent.send(signal.SIGCONT)

    def heal(self, folder: str, record: Record) -> None:
        self._parent(record).send(signal.SIGCONT)

    def is_over(self, folder: str, record: Record) -> bool:
        return not self._parent(record).is_alive

    def _parent(self, record: Record) -> Process:
        """Find the parent through the client, which remains a zombie while its parent is paused."""
        parent = processes.look(recorded_process(record).parent)
        return parent if MARKER in processes.command_line(parent.pid) else Process(0)
