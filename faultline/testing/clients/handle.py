"""Start, monitor and stop a client process."""

from __future__ import annotations

import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from cgroups import dispositions
from faultline.faults.targets import Target
from faultline.history.recording import clock
from faultline.imports import PREAMBLE
from faultline.testing.clients.process import LEFT_LOOP, Host, Shared
from provision.agent.faults.clients import MARKER
from provision.connect.unnamed_file import unnamed_file

START = f"{PREAMBLE} from faultline.testing.clients.parent import main; main()"
#: The final stage, which a client reaches by exiting.
ENDED = LEFT_LOOP + 1
#: The polling interval, and how long to wait for a hung client's stack trace.
POLL_SECONDS, STACK_SECONDS = 0.01, 5.0
#: How many lines from the end of a client's output to include in an error.
SHOWN_LINES = 40


class Client:
    """A handle to a client process.

    If the process is killed, ``on_kill`` is called with the client's name.
    """

    def __init__(self, name: str, logs: Path, on_kill: Callable[[str], None]) -> None:
        self.name, self._on_kill, self._log = name, on_kill, logs / f"client-{name}.log"
        self._control, self._theirs = socket.socketpair()
        self._control.setblocking(False)
        self._process: subprocess.Popen[bytes] | None = None
        self._stage, self._was_ended = 0, False

    def start(self, enter: Sequence[str], target: Target, shared: Shared) -> None:
        """Start the client as the process ``target``, using the command prefix ``enter``."""
        addresses = {one.name: one.address for one in target.inventory.hosts}
        host = Host(target.host.name, target.host.address, addresses)
        request = pickle.dumps((self.name, host, self._theirs.fileno(), shared))
        with self._theirs, unnamed_file(request) as source, self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [*enter, sys.executable, "-Puc", START, MARKER, target.folder, target.name],
                # Proxies cannot be reached from a host's network, and cannot reach the hosts.
                env={k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")},
                stdin=source,
                stdout=log,
                stderr=log,
                pass_fds=[
                    shared.journal,
                    shared.channel,
                    *shared.stages.values(),
                    self._theirs.fileno(),
                ],
                start_new_session=True,
                preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
            )

    def stage(self) -> int:
        with suppress(OSError):
            self._stage = max([self._stage, *self._control.recv(4096)])
        return ENDED if self._code() is not None else self._stage

    def _code(self) -> int | None:
        """Return the client's exit code without reaping its process.

        Leaving the process unreaped prevents the kernel from reusing its process group ID.
        """
        if self._process is None or self._process.returncode is not None:
            return self._process.returncode if self._process else 0
        end = os.waitid(os.P_PID, self._process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return end and (end.si_status if end.si_code == os.CLD_EXITED else -end.si_status)

    def failure(self) -> str:
        """Describe the client's failure, including its recent output.

        Return "" if the client has not failed or was killed deliberately.
        """
        if self._was_ended or not (code := self._code()):
            return ""
        how = f"was killed by {signal.Signals(-code).name}" if code < 0 else "failed"
        return f"Client {self.name} {how}:\n{self.output()}"

    def output(self) -> str:
        with self._log.open("rb") as log:
            log.seek(max(0, self._log.stat().st_size - (1 << 16)))
            lines = log.read().decode(errors="replace").splitlines()
        return "\n".join(lines[-SHOWN_LINES:])

    def end_hanging(self) -> None:
        """Make a hung client write a stack trace to its log, then kill it."""
        deadline = clock() + STACK_SECONDS
        self._signal(signal.SIGURG)
        while clock() < deadline and not self.output().endswith("in <module>"):
            time.sleep(POLL_SECONDS)
        self.end()

    def end(self) -> None:
        """Kill the client and its children."""
        if self._process and self._process.returncode is None:
            self._was_ended = self._code() is None
            self._signal(signal.SIGKILL)
            self._process.wait()
            if self._was_ended:
                self._on_kill(self.name)
        self._control.close()
        self._theirs.close()

    def _signal(self, number: int) -> None:
        if self._process:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)
