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
from cgroups.detect import hierarchy
from provision.agent import history
from provision.agent.programs import process_tree
from provision.agent.programs.capture import Capture
from provision.agent.programs.process_tree import KILL_PROGRAM, STOP_SECONDS, ProcessTree

PR_SET_CHILD_SUBREAPER = 36
PASSED = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR2}
REQUESTS = {signal.SIGTERM, KILL_PROGRAM}
AWAITED = {signal.SIGCHLD, *REQUESTS, *PASSED}
FOREGROUND = (
    "Programs must stay in the foreground. Turn off daemon mode, and end any script that uses `&`"
    " with `wait`."
)


class Reaper:
    def __init__(self, data: str, group: str) -> None:
        self._data, self._group = data, group
        self._name = group.rpartition("/")[2]
        self._mark = Path(data, "run", f"{self._name}.reaper")
        self._tree = ProcessTree(processes.look(os.getpid()), with_top=False)
        self._output = Capture(sys.stdout.fileno())
        self._main = 0
        self._code: int | None = None  # the main process's exit code, or -N for signal N

    def run(self, command: list[str]) -> NoReturn:
        signal.pthread_sigmask(signal.SIG_BLOCK, AWAITED)
        self._enter_group()
        self._start(command)
        request = self._await_end()
        if request == signal.SIGTERM:
            self._stop()
        elif request is None:
            self._report_exit()
        self._kill()
        self._output.finish()
        self._mark.unlink(missing_ok=True)
        exit_with(self._code or 0)

    def _enter_group(self) -> None:
        """Kill any leftover processes in the program's cgroup, then join the cgroup.

        An emulated cgroup only tracks a process if its parent is already a member. The reaper
        adopts the program's orphans, so it must be a member for them to be tracked.
        """
        with suppress(OSError):  # the command also tries to join, and reports errors
            groups = hierarchy()
            # A reaper removes this file when it exits cleanly.
            if self._mark.exists() and groups.pids(self._group):
                while left := groups.pids(self._group):  # they may fork
                    for member in map(processes.look, left):
                        member.send(signal.SIGKILL)
                    time.sleep(process_tree.POLL_SECONDS)
                self._record("terminated because its parent process (the reaper) was killed")
            self._mark.touch()
            groups.enter(self._group, os.getpid())

    def _start(self, command: list[str]) -> None:
        if not adopt_orphans():
            self._say(
                "this kernel does not support subreapers, so faults will miss orphaned processes"
            )
        if main := os.fork():
            self._main = main
            self._output.start()  # its thread inherits the blocked signals
            return
        try:
            os.dup2(self._output.pipe, 1)
            os.dup2(self._output.pipe, 2)
            os.setpgid(0, 0)  # so that signals to the program's process group miss the reaper
            for number in (signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ):  # changed by Python
                signal.signal(number, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, AWAITED)
            os.execvp(command[0], command)  # noqa: S606 - the command is the caller's
        except OSError as error:
            self._say(f"{command[0]}: {error.strerror}")
        finally:
            os._exit(127)

    def _await_end(self) -> int | None:
        """Return the signal of a stop or kill request, or None if the main process exits first."""
        while self._code is None:
            number = signal.sigwait(AWAITED)
            if number in REQUESTS:
                return number
            if number in PASSED:
                os.kill(self._main, number)
            self._reap()
        # A fault signals the reaper before it kills the program.
        return KILL_PROGRAM if REQUESTS & signal.sigpending() else None

    def _stop(self) -> None:
        deadline, told = time.monotonic() + STOP_SECONDS, set()
        members = self._tree.members()
        while self._reap():
            for member in members:
                if member[:2] not in told:
                    told.add(member[:2])
                    member.send(signal.SIGTERM)
            if (left := deadline - time.monotonic()) <= 0:
                late = process_tree.named(self._tree.members())
                self._say(
                    f"sending SIGKILL to {late}, still running {STOP_SECONDS:g} s after SIGTERM"
                )
                return
            received = signal.sigtimedwait(AWAITED, left)
            if received and received.si_signo == KILL_PROGRAM:
                return
            # An orphan may have been forked after we sent SIGTERM, and nothing else will stop it.
            members = [one for one in self._tree.members() if one.parent == os.getpid()]

    def _report_exit(self) -> None:
        code = self._code or 0
        text = f"exited with status {code}" if code >= 0 else f"killed by {_signal_name(-code)}"
        if code == 0 and (left := self._tree.members()):
            text += " and left processes in the background"
            self._say(f"{text}. Sending SIGKILL to {process_tree.named(left)}. {FOREGROUND}")
        self._record(text)

    def _kill(self) -> None:
        """Kill all remaining processes so that the program can restart cleanly."""
        while self._reap():
            try:
                self._tree.kill()
            except TimeoutError as error:
                self._say(str(error))

    def _reap(self) -> bool:
        """Reap any children that have exited. Return True if some are still running."""
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._main and self._code is None:
                    self._code = os.waitstatus_to_exitcode(ended[1])
            return True
        return False

    def _record(self, text: str) -> None:
        entry = {"process": self._name, "at": time.time(), "text": text}
        history.add(self._data, entry, "exits")

    def _say(self, text: str) -> None:
        os.write(self._output.pipe, f"faultline: {self._name}: {text}\n".encode())


def adopt_orphans() -> bool:
    """Make this process a child subreaper. Return False if the kernel does not support that."""
    one, zero = ctypes.c_ulong(1), ctypes.c_ulong(0)
    return not ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, one, zero, zero, zero)


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # real-time signals have no name
        return f"signal {number}"


def exit_with(code: int) -> NoReturn:
    """Exit with the given status. If it is negative, die from the corresponding signal instead."""
    if code < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        with suppress(OSError):  # SIGKILL has no handler
            signal.signal(-code, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {-code})
        os.kill(os.getpid(), -code)
    os._exit(code if code >= 0 else 128 - code)


if __name__ == "__main__":
    data, group, _, *command = sys.argv[1:]
    Reaper(data, group).run(command)
