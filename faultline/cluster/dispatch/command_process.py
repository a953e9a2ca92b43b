"""Run a command in a separate process, using the fork server in command_server.py.

The server starts on first use and exits when the calling program does.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from typing import IO, NamedTuple

from cgroups import dispositions, processes
from faultline.cluster.commands.command import Options, Reply
from faultline.cluster.dispatch.helper_python import HELPER_PYTHON
from faultline.imports import PREAMBLE
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.unnamed_file import unnamed_file
from provision.inventory import renaming

#: The server's program. It loads every command, including those of the tools.
SERVER = (
    f"{PREAMBLE} from faultline.api import COMMANDS;"
    " from faultline.cluster.dispatch.command_server import main; main(int(sys.argv[1]), COMMANDS)"
)
#: A byte without meaning, for messages that only carry file descriptors or show a sign of life.
PING = b"1"
#: How many characters from the end of a crashed command's stderr to report.
STDERR_TAIL_LENGTH = 2000
#: A timeout of zero would make a socket non-blocking instead.
MIN_TIMEOUT_SECONDS = 0.001


class CommandRequest(NamedTuple):
    """A command for the server to run, and the state of the caller that the command should see."""

    name: str
    inventory: str | None
    options: Options
    working_directory: str
    environment: dict[str, str]
    argv: list[str]
    orig_argv: list[str]


def server_label() -> str:
    """Return the last argument of this process's server, which shows whom the server works for."""
    pid = os.getpid()
    return f"caller={pid},started={processes.look(pid).start}"


def reply(name: str, inventory: str | None, options: Options, timeout: float | None) -> Reply:
    """Run a command in a separate process and return its reply.

    Raises CommandError if the command is killed or takes longer than ``timeout`` seconds. After a
    timeout or Ctrl-C, this waits for the command to clean up on the hosts.
    """
    request = CommandRequest(
        name=name,
        inventory=inventory,
        options=options,
        working_directory=_working_directory(),
        environment=os.environ | renaming.VARIABLES,
        argv=sys.argv,
        orig_argv=sys.orig_argv,
    )
    with (
        unnamed_file(json.dumps(request._asdict()).encode()) as stdin,
        unnamed_file() as stdout,
        unnamed_file() as stderr,
        _server.connect() as connection,
    ):
        _run_with_streams(connection, [stdin, stdout, stderr], timeout)
        return _read_reply(stdout, stderr)


def _working_directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:  # it has been deleted
        return "/"


def _run_with_streams(
    connection: socket.socket, streams: list[IO[bytes]], timeout: float | None
) -> None:
    """Start the command by sending it its standard streams, and wait until it has exited."""
    try:
        socket.send_fds(connection, [PING], [stream.fileno() for stream in streams])
        if timeout is not None:
            connection.settimeout(max(timeout, MIN_TIMEOUT_SECONDS))
        _await_end(connection)
    except TimeoutError:
        _interrupt(connection)
        raise CommandError(f"The command timed out after {timeout:g} s.") from None
    except BaseException:
        _interrupt(connection)
        raise


def _interrupt(connection: socket.socket) -> None:
    """Stop a command by closing our half of its connection, and wait for it to clean up."""
    connection.settimeout(None)
    with suppress(OSError):
        connection.shutdown(socket.SHUT_WR)
    _await_end(connection)


def _read_reply(stdout: IO[bytes], stderr: IO[bytes]) -> Reply:
    """Decode the reply of a command that has exited. Raises CommandError if it left none."""
    stdout.seek(0)
    try:
        return Reply(**json.load(stdout))
    except ValueError:
        stderr.seek(0)
        error_output = stderr.read().decode("utf-8", "replace").strip()
        message = error_output[-STDERR_TAIL_LENGTH:] or "The command's process was killed."
        raise CommandError(message) from None


def _await_end(connection: socket.socket) -> None:
    """Wait until all of a command's processes have closed the connection.

    For a non-root user, a command runs as three processes. The last one to exit may still have to
    remove the user's namespaces.
    """
    with suppress(ConnectionError):
        while connection.recv(8):
            pass  # only the end of the stream matters


def _launch_server() -> socket.socket:
    """Start a fork server, and return its control socket."""
    control, server_end = socket.socketpair()
    with server_end:
        # This does not block, because the server moves itself to the background. It must not remain
        # our child, or a caller that waits for all its children would hang.
        subprocess.run(
            [*HELPER_PYTHON, "-c", SERVER, str(server_end.fileno()), server_label()],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[server_end.fileno()],
            cwd="/",
            start_new_session=True,
            preexec_fn=dispositions.reset_in_child(),
            check=False,
        )
    return control


def _request_child(control: socket.socket) -> socket.socket | None:
    """Return a connection to a new child of the server, or None if the server is gone."""
    connection, child_end = socket.socketpair()
    connection.settimeout(None)  # override any default socket timeout

    try:
        with child_end:
            socket.send_fds(control, [PING], [child_end.fileno()])
        greeting = connection.recv(len(PING))
    except OSError:
        greeting = b""

    if not greeting:
        connection.close()
        return None
    return connection


class _Server:
    """A handle to the fork server. If the calling process forks, the child gets a new server."""

    def __init__(self) -> None:
        self._control: socket.socket | None = None
        self._lock = threading.Lock()

    def start(self) -> socket.socket:
        """Start the server if necessary, and return its control socket."""
        with self._lock:
            if self._control is None:
                self._control = _launch_server()
            return self._control

    def connect(self) -> socket.socket:
        """Connect to a newly forked child of the server. Raises CommandError on failure."""
        for _attempt in range(2):  # the server may have been killed
            control = self.start()
            connection = _request_child(control)
            if connection is not None:
                return connection

            # Forget the dead server, so that the next attempt starts a new one.
            with self._lock:
                if self._control is control:  # otherwise, another thread has already replaced it
                    self._control = None

        raise CommandError(f"Could not start {sys.executable} to run the command.")

    def after_fork(self) -> None:
        """Drop the inherited control socket, so that a child does not keep the server alive."""
        if self._control:
            self._control.close()
        self._control = None
        self._lock = threading.Lock()  # another thread may have held the old lock


_server = _Server()
start = _server.start
os.register_at_fork(after_in_child=_server.after_fork)
