"""Kill, pause or stop a supervised program.

`record.before` holds the PID and start time of the main process, so that a restarted process is
never signalled by mistake.
"""

import signal
from contextlib import suppress
from typing import ClassVar

from cgroups import processes
from cgroups.processes import Process
from provision.agent.fault_records import Record
from provision.agent.faults.fault import Fault
from provision.agent.programs import lifecycle, process_tree, supervisord

RESUMED = "something else resumed the process"


def identify(folder: str, program: str) -> list[int]:
    """Return the PID and start time of a program's main process.

    Raises OSError if the program is not running.
    """
    if not (main := supervisord.main_process(folder, program)).is_alive:
        raise OSError(f"{program} is not running. Run `fab status` to see why.")
    return [main.pid, main.start]


def target(record: Record) -> Process:
    """Return the process that a fault targets. Raises OSError if the process has exited."""
    if not (main := processes.find(*record.before)).is_alive:
        raise OSError(f"Process {main.pid} exited before it could be signalled. Try again.")
    return main


def was_resumed(tree: process_tree.ProcessTree) -> bool:
    """Return True if one of a paused program's processes has received SIGCONT.

    Pausing leaves a second SIGSTOP pending. SIGCONT discards it, but being killed does not.
    """
    return any(
        not processes.has_signal(one.pid, "ShdPnd", signal.SIGSTOP)
        and processes.find(one.pid, one.start).state not in f"Tt{processes.GONE}"
        for one in tree.members()
    )


def _resume(record: Record, *, with_children: bool = False) -> None:
    if record.before and (main := processes.find(*record.before)).is_alive:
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
        if not was_resumed(process_tree.of(target(record))):
            return ""
        # Stopping a program resumes it, so that it can exit.
        is_stopping = supervisord.info(folder, self.program)["statename"] == "STOPPING"
        return "" if is_stopping or self.is_over(folder, record) else RESUMED

    def is_over(self, folder: str, record: Record) -> bool:
        return not processes.find(*record.before).is_alive


class Stop(Fault):
    """Stop a program with SIGTERM (or SIGKILL if `kill` is set) and keep it down."""

    inherits: ClassVar[bool] = True  # a program that is down has no process to identify
    timeout: ClassVar[float] = lifecycle.LONGEST_STOP_SECONDS

    program: str
    kill: bool = False

    def prepare(self, folder: str) -> list[int]:
        return identify(folder, self.program) if self.kill else []

    def inject(self, folder: str, record: Record) -> None:
        lifecycle.stop(folder, [self.program], kill=self.kill)

    def heal(self, folder: str, record: Record) -> None:
        _resume(record, with_children=True)  # an interrupted kill may have left the program paused
        if self.kill:
            lifecycle.resume_reaper(folder, self.program)
        lifecycle.start(folder, [self.program], ending=[record.id])

    def check(self, folder: str, record: Record) -> str:
        # After the deadline, healing another fault may start the program.
        is_started = self.is_over(folder, record) and record.seconds_left
        return "something else started the program" if is_started else ""

    def is_over(self, folder: str, record: Record) -> bool:
        """Return True if the program was restarted externally, for example with supervisorctl."""
        with suppress(OSError):
            return supervisord.info(folder, self.program)["statename"] in ("STARTING", "RUNNING")
        return False
