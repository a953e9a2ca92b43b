"""Run commands in forks of one server process, which has imported them: to start Python and import
takes longer than most commands.

The server (command_server.py) is started by a program's first command, and ends with the program.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import BinaryIO, Self

from provision.build.cache import PACKAGES
from provision.connect.unnamed_file import unnamed_file

#: Seconds that the server may take to import what it needs.
START_SECONDS = 60
#: Later versions of Python warn of forks of threads (faults/host_here.py), and a user may have made
#: warnings errors.
PYTHON = (sys.executable, "-P", "-W", "ignore::DeprecationWarning")
SERVER = (
    f"import sys; sys.path.insert(0, {str(PACKAGES)!r});"
    " from faultline.command_server import main; main(int(sys.argv[1]))"
)


class CommandProcess:
    """A command that runs in a fork of the server, with the methods of a subprocess.Popen."""

    def __init__(self, connection: socket.socket, outputs: Sequence[BinaryIO]) -> None:
        self._connection, self.outputs = connection, outputs
        self.returncode = 0

    def communicate(self, timeout: float | None = None) -> tuple[str, str]:
        """Return its output and errors at its end. Raises subprocess.TimeoutExpired."""
        self._connection.settimeout(timeout)
        try:
            self.returncode = self.wait()
        except TimeoutError:
            raise subprocess.TimeoutExpired("", timeout or 0) from None
        for file in self.outputs:
            file.seek(0)
        output, errors = (file.read().decode("utf-8", "replace") for file in self.outputs)
        return output, errors

    def terminate(self) -> None:
        """Have the server send SIGTERM to it."""
        self._connection.settimeout(None)
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_WR)

    def wait(self) -> int:
        """Return the exit code at its end; that of SIGKILL if the server was killed."""
        code = b""
        with suppress(ConnectionError):
            code = self._connection.recv(8)
        return int(code or -signal.SIGKILL)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._connection.close()
        for file in self.outputs:
            file.close()


class _Server:
    """This program's server. A fork of the program gets one of its own."""

    _control: socket.socket | None = None
    _has_failed = False

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def begin(self, words: Sequence[str], environment: Mapping[str, str]) -> CommandProcess | None:
        """Begin a command; return None if there can be no server."""
        if not hasattr(os, "O_PATH"):  # the server needs Linux
            return None
        ours, theirs = socket.socketpair()
        process = CommandProcess(ours, (unnamed_file(), unnamed_file()))
        folder = os.open(".", os.O_PATH)  # which may have been removed
        with unnamed_file(json.dumps([words, dict(environment)]).encode()) as request, theirs:
            outputs = [file.fileno() for file in process.outputs]
            files = [request.fileno(), *outputs, folder, theirs.fileno()]
            with self._lock:
                is_sent = self._sent(files) or (self._started() and self._sent(files))
        os.close(folder)
        if is_sent:
            return process
        process.close()
        return None

    def _sent(self, files: Sequence[int]) -> bool:
        with suppress(OSError):  # the server was killed
            return self._control is not None and bool(socket.send_fds(self._control, [b"1"], files))
        return False

    def start(self) -> None:
        with self._lock:
            if self._control is None:
                self._started()

    def _started(self) -> bool:
        """Start the server, unless that has failed before. Return True if it serves."""
        self._close()
        if not self._has_failed:
            self._control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            with theirs, suppress(OSError):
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
            self._control.settimeout(START_SECONDS)
            with suppress(OSError):
                if self._control.recv(1):
                    self._control.settimeout(None)
                    return True
            self._has_failed = True
            self._close()
        return False

    def _close(self) -> None:
        if self._control:
            self._control.close()
            self._control = None

    def after_fork(self) -> None:
        """Forget the server, which ends with the program and not with a fork."""
        self._close()
        self._lock = threading.Lock()  # another thread may have had the old one


_server = _Server()


os.register_at_fork(after_in_child=_server.after_fork)


def begin(words: Sequence[str], environment: Mapping[str, str]) -> CommandProcess | None:
    """Begin a command as typed after `fab`, without standard input; None if it needs a process of
    its own."""
    return _server.begin(words, environment)


def start() -> None:
    """Start the server, unless there is one."""
    _server.start()
