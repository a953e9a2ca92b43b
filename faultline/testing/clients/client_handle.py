"""The test's handle on one client: start its process, follow its progress, and kill it."""

from __future__ import annotations

import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
import weakref
from contextlib import ExitStack, suppress
from pathlib import Path

from cgroups import dispositions
from faultline.cluster.commands.command import Error
from faultline.cluster.faults.targets import Target
from faultline.history.recording import History, clock
from faultline.imports import PREAMBLE
from faultline.testing.clients.client_process import (
    KILLED,
    STACK_TRACE_SIGNAL,
    ClientSettings,
    Host,
    SharedSettings,
    Stage,
)
from faultline.testing.clients.fork_server import BLANK_LABEL, SAFE_TO_FORK, Request
from faultline_common.reporting.escaping import escape_controls
from faultline_common.reporting.exit_codes import CommandError
from provision.agent.faults.program_faults import MARKER
from provision.agent.programs.capture import Capture, unstamped
from provision.connect import proxies
from provision.connect.factory import capabilities, connect_from_outside
from provision.connect.local_connectors import NAMESPACES
from provision.connect.unnamed_file import unnamed_file
from provision.host.programs import isolation_prefix
from provision.inventory.schema import Inventory

#: The Python program that clients are forked from.
PROGRAM = f"{PREAMBLE} from faultline.testing.clients.fork_server import main; main()"
#: The minimum number of seconds that clients are given to reach their loops.
START_SECONDS = 60.0
#: How many bytes from the end of a client's log are kept.
KEPT_BYTES = 10 << 20
#: How much of the end of a client's output to include in an error, at most.
SHOWN_LINES = 40
SHOWN_BYTES = 64 << 10
#: How long to wait for a hung client's stack trace.
STACK_TRACE_SECONDS = 5.0
POLL_SECONDS = 0.01


class ClientError(Error):
    """Raised when a client fails. The message includes the client's traceback."""


class ForkServer:
    """Runs fork_server.py until this object is closed or collected.

    Processes that are forked from the test can use the server too, and cannot stop it.
    """

    def __init__(self, inventory: Inventory) -> None:
        files = {name: getattr(sys.modules.get(name), "__file__", None) for name in SAFE_TO_FORK}
        modules = [f"{name}={file}" for name, file in files.items() if file]
        # Debuggers do not follow `env`. A client could not reach them from a host's network.
        prefix = ["env"] if capabilities(inventory).has_namespace else []

        self._requests, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with server_end:
            self._process = subprocess.Popen(
                [*prefix, sys.executable, "-Puc", PROGRAM, BLANK_LABEL, *modules],
                stdin=server_end.fileno(),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
            )
        self.close = weakref.finalize(self, _stop_server, self._process, self._requests)

    def fork(self, request: Request, output_pipe: int, status: socket.socket) -> None:
        """Ask for a client's process. ``status`` receives its PID, and later its exit code."""
        with unnamed_file(pickle.dumps(request)) as file, suppress(ConnectionError):
            descriptors = [status.fileno(), file.fileno(), output_pipe]
            descriptors += request.settings.inherited_descriptors
            socket.send_fds(self._requests, [b"."], descriptors)

    def output(self) -> str:
        """Return what the server has printed, which explains why it has failed."""
        assert self._process.stdout  # noqa: S101 - narrows the type
        os.set_blocking(self._process.stdout.fileno(), False)
        return (self._process.stdout.read() or b"").decode(errors="replace")


def _stop_server(process: subprocess.Popen[bytes], requests: socket.socket) -> None:
    with process, requests:
        process.kill()  # `subprocess` does nothing in a fork, because the server is not its child


class Client:
    """Starts a client as the process ``target``, with its output in the directory ``logs``."""

    def __init__(
        self,
        name: str,
        target: Target,
        shared: SharedSettings,
        history: History,
        logs: Path,
        server: ForkServer,
    ) -> None:
        self.name = name
        self.has_hung = False
        self._history = history
        self._log_path = logs / f"client-{name}.log"
        self._stage = Stage.STARTING
        self._was_killed_by_test = False
        self._has_ended = False
        self._known_exit_code: int | None = None
        self._status_lock = threading.Lock()

        self._control, client_control = socket.socketpair()
        self._control.setblocking(False)
        with client_control, ExitStack() as cleanup:
            cleanup.enter_context(self._control)
            log = cleanup.enter_context(self._log_path.open("ab", buffering=0))

            # The test's process adds the timestamps, because faults stop the client's parent too.
            self._capture = Capture(log.fileno())
            self._capture.start()
            cleanup.callback(self._capture.finish)

            settings = ClientSettings(name, _host_of(target), client_control.fileno(), shared)
            self._status, keeper_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
            cleanup.enter_context(self._status)
            with keeper_end, os.fdopen(self._capture.pipe, "wb") as output:
                server.fork(_request(target, settings), output.fileno(), keeper_end)

            pid = self._receive_status(START_SECONDS)
            if pid is None or pid < 0:
                raise ClientError(f"Client {name} did not start:\n{server.output()}{self.output()}")
            self._pid = pid
            self._cleanup = cleanup.pop_all()

    def _receive_status(self, seconds: float | None) -> int | None:
        """Return the next number from the client's keeper, or None if it takes too long."""
        self._status.settimeout(seconds)
        try:
            message = self._status.recv(32)
        except BlockingIOError, TimeoutError:
            return None
        return int(message) if message else -signal.SIGKILL  # the keeper itself has died

    def stage(self) -> Stage:
        """Return the furthest stage that the client has reached."""
        with suppress(OSError):  # it has nothing new to report
            for reported_stage in self._control.recv(4096):
                self._stage = max(self._stage, Stage(reported_stage))

        self._capture.flush()  # timestamp the output so far before the next stage can begin
        return self._stage if self._exit_code() is None else Stage.ENDED

    def _exit_code(self, seconds: float | None = 0) -> int | None:
        """Return the exit code as `subprocess` would, or None if it is not known in time."""
        with self._status_lock:
            if self._known_exit_code is None:
                self._known_exit_code = self._receive_status(seconds)
            return self._known_exit_code

    def failure(self) -> str:
        """Describe the client's failure, including its recent output.

        Return "" if the client has not failed or was killed deliberately.
        """
        if self._was_killed_by_test:
            return ""

        exit_code = self._exit_code()
        if not exit_code:  # it is still running, or it succeeded
            return ""
        if exit_code < 0:
            signal_name = signal.Signals(-exit_code).name
            return f"Client {self.name} was killed by {signal_name}:\n{self.output()}"
        return f"Client {self.name} failed:\n{self.output()}"

    def output(self) -> str:
        """Return the last lines of the client's output, without their timestamps."""
        self._capture.flush()
        text = self._end_of_log(SHOWN_BYTES).decode(errors="replace")
        lines = unstamped(text).splitlines()
        return escape_controls("\n".join(lines[-SHOWN_LINES:]))

    def _end_of_log(self, size: int) -> bytes:
        with self._log_path.open("rb") as log:
            log.seek(max(0, self._log_path.stat().st_size - size))
            return log.read(size)

    def end_hanging(self) -> None:
        """Make a hung client write a stack trace to its log, then kill it."""
        self.has_hung = True
        deadline = clock() + STACK_TRACE_SECONDS
        self._signal_group(STACK_TRACE_SIGNAL)

        # The stack trace is complete once it has reached the outermost frame.
        while clock() < deadline and not self.output().endswith("in <module>"):
            time.sleep(POLL_SECONDS)
        self.end()

    def end(self) -> None:
        """Kill the client and its children, and close its log. It is safe to call this twice."""
        if not self._has_ended:
            self._was_killed_by_test = self._exit_code() is None
            self._signal_group(signal.SIGKILL)
            self._exit_code(seconds=None)
            self._has_ended = True
            if self._was_killed_by_test:
                self._history._journal.end_running(f"{self.name}:", self._history.now(), KILLED)

        self._cleanup.close()
        if self._log_path.stat().st_size > KEPT_BYTES:
            self._log_path.write_bytes(self._end_of_log(KEPT_BYTES))

    def _signal_group(self, signal_number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._pid, signal_number)


def _host_of(target: Target) -> Host:
    addresses = {host.name: host.address for host in target.inventory.hosts}
    return Host(target.host.name, target.host.address, addresses)


def _request(target: Target, settings: ClientSettings) -> Request:
    """Describe how to start a client on its host. Raises Error if the host is unavailable."""
    inventory = target.inventory
    try:
        with connect_from_outside(inventory, target.host) as connector:
            has_network = bool(connector.enter())
    except CommandError as error:
        raise Error(str(error)) from None

    return Request(
        settings,
        environment=os.environ | proxies.exemptions(inventory),
        network=NAMESPACES / inventory.namespace(target.host) if has_network else None,
        isolation=isolation_prefix.host_settings(inventory, target.host),
        label=[MARKER, target.folder, target.name] if target.is_client else [],
    )
