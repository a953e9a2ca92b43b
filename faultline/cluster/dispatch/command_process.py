"""Run commands in a helper process, whose program is in command_server.py.

A helper runs one command at a time, and keeps its agents between commands. It exits when it is
closed, or when the calling program ends.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakSet

from cgroups import dispositions, processes
from faultline.cluster.commands.command import Options, Reply
from faultline.cluster.dispatch.helper_python import HELPER_PYTHON
from faultline.imports import PREAMBLE
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.unnamed_file import unnamed_file
from provision.inventory import renaming

#: The helper's program. It loads every command, including those of the tools.
SERVER = (
    f"{PREAMBLE} from faultline.api import COMMANDS;"
    " from faultline.cluster.dispatch.command_server import main; main(int(sys.argv[1]), COMMANDS)"
)
#: A helper sends this when it begins a command. The caller sends it to make the helper exit.
EMPTY_LINE = b"\n"
#: How many bytes from the end of a crashed command's output to report.
OUTPUT_TAIL_BYTES = 2000
#: A timeout of zero would make a socket non-blocking instead.
MIN_TIMEOUT_SECONDS = 0.001
RECEIVE_BYTES = 1 << 16


class CommandRequest(NamedTuple):
    """A command for a helper to run, and the state of the caller that the command should see."""

    name: str
    inventory: str | None
    options: Options
    working_directory: str
    environment: dict[str, str]
    argv: list[str]
    orig_argv: list[str]


class NotStarted(CommandError):
    """The helper had exited before it began the command, so another helper may run it."""


def server_label() -> str:
    """Return the last argument of this process's helpers, which shows whom they work for."""
    pid = os.getpid()
    return f"caller={pid},started={processes.look(pid).start}"


class Helper:
    """A new helper process."""

    def __init__(self) -> None:
        self._output = unnamed_file()
        self._socket, helper_end = socket.socketpair()
        helper_end.settimeout(None)  # a default timeout would make it non-blocking
        _helpers.add(self)

        with helper_end:
            # This returns once the helper has moved itself to the background. It must not remain
            # our child, or a caller that waits for all its children would hang.
            subprocess.run(
                [*HELPER_PYTHON, "-c", SERVER, str(helper_end.fileno()), server_label()],
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                pass_fds=[helper_end.fileno()],
                cwd="/",
                start_new_session=True,
                preexec_fn=dispositions.reset_in_child(),
                check=False,
            )

    def reply(
        self, name: str, inventory: str | None, options: Options, timeout: float | None
    ) -> Reply:
        """Run a command and return its reply.

        Raises CommandError if the command is killed or takes longer than ``timeout`` seconds. After
        a timeout or Ctrl-C, this waits for the command to clean up on the hosts. Any exception
        closes the helper.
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
        try:
            return self._exchange(request, timeout)
        except TimeoutError:
            self._interrupt()
            raise CommandError(f"The command timed out after {timeout:g} s.") from None
        except BaseException:
            self._interrupt()
            raise

    def _exchange(self, request: CommandRequest, timeout: float | None) -> Reply:
        if self._socket.fileno() < 0:
            raise NotStarted("The helper belongs to the process that this one was forked from.")

        self._socket.settimeout(None if timeout is None else max(timeout, MIN_TIMEOUT_SECONDS))
        with suppress(ConnectionError):  # the helper has exited, as the next step finds out
            self._socket.sendall(json.dumps(request).encode() + b"\n", socket.MSG_NOSIGNAL)

        with self._socket.makefile("rb") as replies:
            has_begun = False
            line = b""
            with suppress(ConnectionError):
                has_begun = replies.readline() == EMPTY_LINE
                line = replies.readline()

        if not has_begun:
            message = f"Could not start {sys.executable} to run the command. {self._last_output()}"
            raise NotStarted(message.strip())
        if not line.endswith(b"\n"):
            raise CommandError(self._last_output() or "The command's process was killed.")
        return Reply(**json.loads(line))

    def _last_output(self) -> str:
        size = self._output.seek(0, os.SEEK_END)
        self._output.seek(max(0, size - OUTPUT_TAIL_BYTES))
        return self._output.read().decode("utf-8", "replace").strip()

    def close(self) -> None:
        """Make an idle helper exit along with its agents, and wait until it has."""
        with suppress(OSError):
            self._socket.sendall(EMPTY_LINE, socket.MSG_NOSIGNAL)
        self._await_exit()

    def _interrupt(self) -> None:
        """Stop the command by closing our half of the connection, and wait for it to clean up."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
        self._await_exit()

    def _await_exit(self) -> None:
        """Wait until all of the helper's processes have closed the connection.

        For a non-root user, a helper consists of three processes. The last one to exit may still
        have to remove the user's namespaces.
        """
        try:
            with suppress(OSError):
                self._socket.settimeout(None)
                while self._socket.recv(RECEIVE_BYTES):
                    pass  # only the end of the stream matters
        finally:
            self.abandon()
            self._output.close()

    def abandon(self) -> None:
        """Close this process's end of the connection, without a word to the helper."""
        # `close` would leave the socket open for as long as another thread is reading a reply.
        descriptor = self._socket.detach()
        if descriptor >= 0:
            os.close(descriptor)


def _working_directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:  # it has been deleted
        return "/"


def _abandon_helpers() -> None:
    """Keep a forked child from using its parent's helpers, and from keeping them alive."""
    for helper in _helpers:
        helper.abandon()


_helpers: WeakSet[Helper] = WeakSet()
os.register_at_fork(after_in_child=_abandon_helpers)
