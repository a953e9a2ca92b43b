"""Run a command in a process of its own: a fork of this program's server (command_server.py).

The first such command starts the server, which ends with the program.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading
from contextlib import suppress

from faultline.tasks.command import Options, Reply
from provision.build.cache import PACKAGES
from provision.connect.unnamed_file import unnamed_file
from provision.reporting.exit_codes import CommandError

#: Later versions of Python warn of forks of threads (agent_fork.py), and a user may have made
#: warnings errors.
PYTHON = (sys.executable, "-P", "-W", "ignore::DeprecationWarning")
SERVER = (
    f"import sys; sys.path.insert(0, {str(PACKAGES)!r});"
    " from faultline.api import COMMANDS; from faultline.dispatch.command_server import main;"
    " main(int(sys.argv[1]), COMMANDS)"
)


def reply(name: str, inventory: str | None, options: Options, timeout: float | None) -> Reply:
    """Run a command. Raises CommandError if it has no end after ``timeout`` seconds, or is killed.

    After that, and after Ctrl-C, the command first cleans up on the hosts.
    """
    request: Options = {"name": name, "inventory": inventory, "options": options, "folder": "/"}
    request |= {"environment": dict(os.environ), "argv": [sys.argv, sys.orig_argv]}
    with suppress(FileNotFoundError):  # the working folder may have been removed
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
    """Wait until all processes of a command have closed the connection. Without root there are
    three, and the last one to end may remove the user's namespaces."""
    with suppress(ConnectionError):
        while connection.recv(8):
            pass


class _Server:
    """This program's server. A fork of the program gets one of its own."""

    _control: socket.socket | None = None

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def start(self) -> socket.socket:
        """Start the server, unless there is one. Return the socket at which it takes clients."""
        with self._lock:
            if self._control is None:
                control, theirs = socket.socketpair()
                with theirs:
                    # It leaves this process at once, which may wait for all its children.
                    subprocess.run(
                        [*PYTHON, "-c", SERVER, str(theirs.fileno())],
                        stdin=subprocess.DEVNULL,
                        stdout=subprocess.DEVNULL,
                        stderr=subprocess.DEVNULL,
                        pass_fds=[theirs.fileno()],
                        cwd="/",
                        start_new_session=True,
                        check=False,
                    )
                self._control = control
            return self._control

    def connect(self) -> socket.socket:
        """Return a connection to a new child of the server. Raises CommandError."""
        for _ in range(2):  # the server may have been killed
            control = self.start()
            ours, theirs = socket.socketpair()
            ours.settimeout(None)  # whatever the program's default is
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
        """Forget the server, which ends with the program and not with a fork."""
        if self._control:
            self._control.close()
        self._control, self._lock = None, threading.Lock()  # another thread may have had the lock


_server = _Server()
start = _server.start
os.register_at_fork(after_in_child=_server.after_fork)
