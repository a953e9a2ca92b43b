"""Run the commands of custom faults, and kill every process that they have started.

As with a program (see reaper.py), the parent of each command is a reaper that adopts its
orphans. Whatever the processes do to themselves, they therefore remain the reaper's descendants.
The reaper is a daemon, so it outlives the agent. It exits when it has no descendants left.

While a reaper runs, the file <data>/run/faults/FAULT_ID.PID.reaper identifies it. If that file is
deleted, nobody else could find the processes, so the reaper kills them.
"""

import json
import os
import signal
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cgroups import processes
from cgroups.processes import Process
from faultline_common.waiting import attempts
from provision.agent import daemonize
from provision.agent.fault_records import Records, boot_id
from provision.agent.programs import process_tree
from provision.agent.programs.process_tree import ProcessTree
from provision.agent.programs.reaper import adopt_orphans, reap_children
from provision.agent.programs.short_commands import Command, Outcome

#: How often a reaper looks after the background processes of a command that has exited.
BACKGROUND_POLL_SECONDS = 0.05


def run(folder: str, fault_id: str, words: Sequence[str], seconds: float) -> Outcome:
    """Run a fault's command for up to `seconds`. Its background processes stay if it succeeds."""
    agent_end, reaper_end = socket.socketpair()

    def run_reaper() -> None:
        if reaper_end.recv(1):  # otherwise, the agent died before it could record this process
            _Reaper(_file_of(folder, fault_id, os.getpid()), reaper_end).run(words, seconds)

    with agent_end, agent_end.makefile() as replies:
        with reaper_end:
            reaper = daemonize.start(run_reaper, keep=reaper_end.fileno())

        identity = {"pid": reaper.pid, "start": reaper.start, "boot": boot_id()}
        _file_of(folder, fault_id, reaper.pid).write_text(json.dumps(identity))
        agent_end.sendall(b"\n")
        reply = replies.readline()
    return Outcome(*json.loads(reply)) if reply else Outcome("was interrupted", "")


def kill(folder: str, fault_id: str = "") -> None:
    """Kill the processes of one fault, or of all faults on the host if `fault_id` is empty.

    Raises TimeoutError if any survive.
    """
    for file in Records(folder).folder.glob("*.reaper"):
        its_fault_id, _pid, _suffix = file.name.rsplit(".", 2)
        if fault_id not in ("", its_fault_id):
            continue

        if reaper := _reaper_in(file):
            _kill_descendants(reaper)
        file.unlink(missing_ok=True)


def _file_of(folder: str, fault_id: str, reaper_pid: int) -> Path:
    return Records(folder).folder / f"{fault_id}.{reaper_pid}.reaper"


def _reaper_in(file: Path) -> Process | None:
    """Return the reaper that a file identifies, unless it has exited."""
    with suppress(FileNotFoundError, ValueError):  # a power cut may leave the file empty
        identity = json.loads(file.read_text())
        reaper = processes.find(identity["pid"], identity["start"])
        if reaper.is_alive and identity["boot"] == boot_id():
            return reaper
    return None


def _kill_descendants(reaper: Process) -> None:
    """Kill a reaper's descendants until it exits, because it may be about to start its command."""
    tree = ProcessTree(reaper, with_top=False)
    for _ in attempts(process_tree.EFFECT_SECONDS, process_tree.POLL_SECONDS):
        tree.kill()
        if not process_tree.still_alive([reaper]):
            return
        reaper.send(signal.SIGCONT)  # without root, the command could have stopped it
    raise TimeoutError(f"The fault's {process_tree.named([reaper])} did not exit.")


class _Reaper:
    """The work of the daemon that runs one command, and sends its outcome to `agent`."""

    def __init__(self, file: Path, agent: socket.socket) -> None:
        self._file = file
        self._agent = agent
        self._tree = ProcessTree(processes.look(os.getpid()), with_top=False)

    def run(self, words: Sequence[str], seconds: float) -> None:
        adopt_orphans()
        try:
            command = Command(words, seconds)
        except OSError as error:
            self._report(Outcome("could not be started", str(error)))
        else:
            self._await_command(command)
            self._await_background_processes(command)
        self._file.unlink(missing_ok=True)

    def _await_command(self, command: Command) -> None:
        while not command.is_over():
            command.read_output()
            self._reap(command)

        outcome = command.outcome()
        if outcome.failure:
            with suppress(TimeoutError):  # healing tries again, and reports any survivors
                self._tree.kill()
        self._report(outcome)

    def _await_background_processes(self, command: Command) -> None:
        while self._reap(command):
            command.read_output(BACKGROUND_POLL_SECONDS)
            if not self._file.exists():
                self._tree.kill()

    def _report(self, outcome: Outcome) -> None:
        with suppress(OSError):  # the agent may have been killed
            self._agent.sendall(f"{json.dumps(outcome)}\n".encode())

    def _reap(self, command: Command) -> bool:
        """Reap any children that have exited. Return True if some are still running."""
        exit_codes, are_some_running = reap_children()
        if command.process.pid in exit_codes:
            command.process.returncode = exit_codes[command.process.pid]
        return are_some_running
