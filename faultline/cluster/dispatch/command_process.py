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

from cgroups import dispositions, processes
from faultline.cluster.commands.command import Options, Reply
from faultline.imports import PREAMBLE
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.unnamed_file import unnamed_file
from provision.inventory import renaming

#: Newer Python versions warn when a multithreaded process forks (see agent_fork.py), and the user
#: may have turned warnings into errors.
PYTHON = (sys.executable, "-P", "-W", "ignore::DeprecationWarning")
SERVER = (
    f"{PREAMBLE} from faultline.api import COMMANDS;"
    " from faultline.cluster.dispatch.command_server import main; main(int(sys.argv[1]), COMMANDS)"
)


def server_label() -> str:
    """Return the last argument of this process's server, which shows whom the server works for."""
    return f"caller={os.getpid()},started={processes.look(os.getpid()).start}"


def reply(name: str, inventory: str | None, options: Options, timeout: float | None) -> Reply:
    """Run a command in a separate process and return its reply.

    Raises CommandError if the command is killed or takes longer than ``timeout`` seconds. After a
    timeout or Ctrl-C, this waits for the command to clean up on the hosts.
    """
    request: Options = {"name": name, "inventory": inventory, "options": options, "folder": "/"}
    request |= {"environment": os.environ | renaming.VARIABLES, "argv": [sys.argv, sys.orig_argv]}
    with suppress(FileNotFoundError):  # the working directory may have been deleted
        request["folder"] = os.getcwd()
    with (
        unnamed_file(json.dumps(request).encode()) as source,
        unnamed_file() as replies,
        unnamed_file() as errors,
        _server.connect() as connection,
    ):
        try:
            socket.send_fds(connection, [b"1"], [f.fileno() for f in (source, replies, errors)])
            connection.settimeout(None if timeout is None else max(timeout, 0.001))
            _await_end(connection)
        except BaseException as error:
            connection.settimeout(None)
            with suppress(OSError):
                connection.shutdown(socket.SHUT_WR)
            _await_end(connection)
            if isinstance(error, TimeoutError):
                raise CommandError(f"The command timed out after {timeout:g} s.") from None
            raise
        replies.seek(0)
        errors.seek(0)
        try:
            return Reply(**json.load(replies))
        except ValueError:
            stderr = errors.read().decode("utf-8", "replace").strip()[-2000:]
            raise CommandError(stderr or "The command's process was killed.") from None


def _await_end(connection: socket.socket) -> None:
    """Wait until all of a command's processes have closed the connection.

    For a non-root user, a command runs as three processes. The last one to exit may still have to
    remove the user's namespaces.
    """
    with suppress(ConnectionError):
        while connection.recv(8):
            pass


class _Server:
    """A handle to the fork server. If the calling process forks, the child gets a new server."""

    def __init__(self) -> None:
        self._control: socket.socket | None = None
        self._lock = threading.Lock()

    def start(self) -> socket.socket:
        """Start the server if necessary, and return its control socket."""
        with self._lock:
            if self._control is None:
                control, theirs = socket.socketpair()
                with theirs:
                    # The server detaches immediately, in case this process waits for all its
                    # children.
                    subprocess.run(
                        [*PYTHON, "-c", SERVER, str(theirs.fileno()), server_label()],
                        stdin=subprocess.DEVNULL,
                        stdout=subprocess.DEVNULL,
                        stderr=subprocess.DEVNULL,
                        pass_fds=[theirs.fileno()],
                        cwd="/",
                        start_new_session=True,
                        preexec_fn=dispositions.reset_in_child(),
                        check=False,
                    )
                self._control = control
            return self._control

    def connect(self) -> socket.socket:
        """Connect to a newly forked child of the server. Raises CommandError on failure."""
        for _ in range(2):  # the server may have been killed
            control = self.start()
            ours, theirs = socket.socketpair()
            ours.settimeout(None)  # override any default socket timeout
            with suppress(OSError):
                with theirs:
                    socket.send_fds(control, [b"1"], [theirs.fileno()])
                if ours.recv(1):
                    return ours
            ours.close()
            with self._lock:
                if self._control is control:
                    self._control = None
        raise CommandError(f"Could not start {sys.executable} to run the command.")

    def after_fork(self) -> None:
        """Drop the inherited control socket, so that a child does not keep the server alive."""
        if self._control:
            self._control.close()
        self._control, self._lock = None, threading.Lock()  # another thread may have held the lock


_server = _Server()
start = _server.start
os.register_at_fork(after_in_child=_server.after_fork)
