"""The parent process for a user's program, which makes sure that no process is left behind.

    python -m provision.agent.programs.reaper FOLDER GROUP -- COMMAND...

supervisord starts the reaper as root, and the reaper starts the command. As a child subreaper (see
prctl(2)), it adopts the program's orphans so that faults can find them. When the main process
exits, the reaper kills the remaining processes and exits with the same status. The exit is recorded
as unexpected unless it was requested with one of these signals:

    SIGTERM   Send SIGTERM to all processes, then SIGKILL after STOP_SECONDS.
    SIGUSR1   Send SIGKILL to all processes.

SIGHUP, SIGINT, SIGQUIT and SIGUSR2 are forwarded to the main process. The program's output passes
through the reaper, which adds a timestamp to each line (see capture.py).
"""

import ctypes
import os
import resource
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from cgroups import processes
from cgroups.detect import enter, hierarchy
from faultline_common.waiting import Deadline
from provision.agent import history
from provision.agent.programs import process_tree
from provision.agent.programs.capture import Capture
from provision.agent.programs.process_tree import KILL_PROGRAM, STOP_SECONDS, ProcessTree

PR_SET_CHILD_SUBREAPER = 36
#: The exit status with which shells report a missing command, and their offset for a fatal signal.
COMMAND_NOT_FOUND = 127
SIGNAL_STATUS_BASE = 128
FORWARDED = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR2}
REQUESTS = {signal.SIGTERM, KILL_PROGRAM}
AWAITED = {signal.SIGCHLD, *REQUESTS, *FORWARDED}
FOREGROUND = (
    "Programs must stay in the foreground. Turn off daemon mode, and end any script that uses `&`"
    " with `wait`."
)


class Reaper:
    def __init__(self, data: str, group: str) -> None:
        self._data = data
        self._group = group
        _, _, self._name = group.rpartition("/")  # the cgroup is named after the program
        #: A file that exists while the reaper runs, and stays behind if the reaper is killed.
        self._running_file = Path(data, "run", f"{self._name}.reaper")
        self._tree = ProcessTree(processes.look(os.getpid()), with_top=False)
        self._output = Capture(sys.stdout.fileno())
        self._main_pid = 0
        self._exit_code: int | None = None  # of the main process; -N stands for signal N
        #: The PID and start time of each process that we have sent SIGTERM.
        self._terminated: set[tuple[int, int]] = set()

    def run(self, command: list[str]) -> NoReturn:
        """Run a command until it exits or is stopped, clean up, and exit with its status."""
        signal.pthread_sigmask(signal.SIG_BLOCK, AWAITED)
        self._enter_group()
        self._start(command)

        request = self._await_end()
        if request is None:  # the program exited on its own
            self._report_exit()
        elif request == signal.SIGTERM:
            self._stop()

        self._kill_remaining()
        self._output.finish()
        self._running_file.unlink(missing_ok=True)
        exit_with(self._exit_code or 0)

    def _enter_group(self) -> None:
        """Kill any leftover processes in the program's cgroup, then join the cgroup.

        An emulated cgroup only finds the orphans that we adopt if we are a member.
        """
        with suppress(OSError):  # the command also tries to join, and reports errors
            previous_reaper_was_killed = self._running_file.exists()
            if previous_reaper_was_killed and hierarchy().pids(self._group):
                self._kill_leftovers()
                self._record("terminated because its parent process (the reaper) was killed")

            self._running_file.touch()
            hierarchy().enter(self._group, os.getpid())

    def _kill_leftovers(self) -> None:
        while pids := hierarchy().pids(self._group):  # they may fork
            for pid in pids:
                processes.look(pid).send(signal.SIGKILL)
            time.sleep(process_tree.POLL_SECONDS)

    def _start(self, command: list[str]) -> None:
        """Start the program's main process, and begin to copy its output to the log."""
        if not adopt_orphans():
            self._say(
                "this kernel does not support subreapers, so faults will miss orphaned processes"
            )

        pid = os.fork()
        if pid == 0:
            self._leave_reaper()
            self._execute(command)  # never returns

        self._main_pid = pid
        self._output.start()  # its thread inherits the blocked signals

    def _leave_reaper(self) -> None:
        """Give this forked child the output, the process group and the signals of a program."""
        os.dup2(self._output.pipe, 1)
        os.dup2(self._output.pipe, 2)
        os.setpgid(0, 0)  # so that signals to the program's process group miss the reaper
        enter(self._group)  # an emulated cgroup would lose the program if the reaper died

        for number in (signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ):  # changed by Python
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, AWAITED)

    def _execute(self, command: list[str]) -> NoReturn:
        """Replace this forked child with the program's command."""
        match command:
            # Starting another interpreter for prepare.py would double the cost of every start.
            case [_python, "-I", "-m", "provision.agent.programs.prepare", *arguments]:
                from provision.agent.programs import prepare  # noqa: PLC0415 - only the child needs it

                prepare.main(*arguments)

        try:
            os.execvp(command[0], command)  # noqa: S606 - the command is the caller's
        except OSError as error:
            self._say(f"{command[0]}: {error.strerror}")
        finally:
            os._exit(COMMAND_NOT_FOUND)

    def _await_end(self) -> int | None:
        """Wait until the main process exits, or until a signal asks us to end the program.

        Return the signal (SIGTERM or KILL_PROGRAM), or None if the program exited on its own.
        """
        while self._exit_code is None:
            number = signal.sigwait(AWAITED)
            if number in REQUESTS:
                return number
            if number in FORWARDED:
                os.kill(self._main_pid, number)
            self._reap()  # sets `_exit_code` if the main process has exited

        # A fault first signals us and then kills the program, but we can notice the exit first.
        # If such a signal is still pending, the program did not exit on its own.
        if REQUESTS & signal.sigpending():
            return KILL_PROGRAM
        return None

    def _stop(self) -> None:
        """Send SIGTERM to the program's processes, and give them STOP_SECONDS to exit.

        Stop waiting at once if we are asked to kill the program.
        """
        deadline = Deadline(STOP_SECONDS)
        targets = self._tree.members()
        while self._reap():  # some children are still running
            self._terminate_once(targets)

            if deadline.has_passed:
                self._report_timeout()
                return

            received = signal.sigtimedwait(AWAITED, deadline.seconds_left)
            if received and received.si_signo == KILL_PROGRAM:
                return

            # We may have adopted an orphan that was forked too late to get SIGTERM. Only we can
            # stop such an orphan, so signal any new children in the next round.
            targets = self._children()

    def _children(self) -> list[processes.Process]:
        """Return the main process and the orphans that we have adopted, if they are alive."""
        return [member for member in self._tree.members() if member.parent == os.getpid()]

    def _report_timeout(self) -> None:
        late = process_tree.named(self._tree.members())
        self._say(f"sending SIGKILL to {late}, still running {STOP_SECONDS:g} s after SIGTERM")

    def _terminate_once(self, targets: list[processes.Process]) -> None:
        """Send SIGTERM to the targets that have not had it yet."""
        for process in targets:
            identity = (process.pid, process.start)
            if identity not in self._terminated:
                self._terminated.add(identity)
                process.send(signal.SIGTERM)

    def _report_exit(self) -> None:
        """Record an exit that nobody asked for, and warn if the program tried to daemonize."""
        code = self._exit_code or 0
        text = f"exited with status {code}" if code >= 0 else f"killed by {_signal_name(-code)}"

        if code == 0 and (survivors := self._tree.members()):
            text += " and left processes in the background"
            self._say(f"{text}. Sending SIGKILL to {process_tree.named(survivors)}. {FOREGROUND}")
        self._record(text)

    def _kill_remaining(self) -> None:
        """Kill all remaining processes so that the program can restart cleanly."""
        while self._reap():
            try:
                self._tree.kill()
            except TimeoutError as error:
                self._say(str(error))

    def _reap(self) -> bool:
        """Reap any children that have exited. Return True if some are still running."""
        exit_codes, are_some_running = reap_children()
        if self._exit_code is None:
            self._exit_code = exit_codes.get(self._main_pid)
        return are_some_running

    def _record(self, text: str) -> None:
        entry = history.ExitEntry(process=self._name, at=time.time(), text=text)
        with suppress(OSError):  # most programs have no damaged file
            marker = history.damage_marker(self._data, self._name)
            entry["damaged_file"] = os.fsdecode(marker.read_bytes())
        history.add(self._data, entry, "exits")

    def _say(self, text: str) -> None:
        os.write(self._output.pipe, f"faultline: {self._name}: {text}\n".encode())


def reap_children() -> tuple[dict[int, int], bool]:
    """Return the exit code of each child that has exited, by PID, and whether any still runs."""
    exit_codes: dict[int, int] = {}
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:  # there are no children left
            return exit_codes, False

        if pid == 0:  # all the remaining children are running
            return exit_codes, True
        exit_codes[pid] = os.waitstatus_to_exitcode(status)


def adopt_orphans() -> bool:
    """Make this process a child subreaper. Return False if the kernel does not support that."""
    enable = ctypes.c_ulong(1)
    unused = ctypes.c_ulong(0)
    status: int = ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, enable, unused, unused, unused)
    return status == 0


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # real-time signals have no name
        return f"signal {number}"


def exit_with(code: int) -> NoReturn:
    """Exit with the given status. If it is negative, die from the corresponding signal instead."""
    if code >= 0:
        os._exit(code)

    number = -code
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # our own core dump would be of no use
    with suppress(OSError):  # SIGKILL has no handler
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    os.kill(os.getpid(), number)

    os._exit(SIGNAL_STATUS_BASE + number)  # in case the signal did not kill us


if __name__ == "__main__":
    data, group, _, *command = sys.argv[1:]
    Reaper(data, group).run(command)
