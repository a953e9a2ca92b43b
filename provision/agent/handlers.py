"""The processes that run requests for the agent, one request at a time.

Requests fork, change their user and trace other processes, so they cannot run in threads. A handler
is either a fork of the agent, or a connection to an unprivileged server. Nothing that such a server
sends is parsed as root, apart from the headers of its frames.
"""

import os
import signal
import socket
import subprocess
from contextlib import chdir, suppress
from typing import NoReturn

from faultline_common.protocol import responder
from faultline_common.protocol.frames import FrameBuffer
from faultline_common.protocol.messages import Destination, RequestError
from provision.agent import accounts

FIRST_PRIVATE_DESCRIPTOR = 3


class Handler:
    """The agent's end of the connection to a handler. `pid` is set if it is the agent's child."""

    def __init__(
        self, connection: socket.socket, destination: Destination | None, pid: int | None = None
    ) -> None:
        connection.setblocking(False)  # a handler that is paused must not hold up the others
        self.connection = connection
        self.destination = destination
        self.pid = pid
        self.received = FrameBuffer()
        self.unsent = memoryview(b"")
        #: The number of the request that it is running, or None if it is idle.
        self.request: int | None = None
        #: How many of that request's items the controller has not used yet.
        self.unused_items = 0

    def kill(self) -> None:
        """End the handler, and the commands that its request is running."""
        if self.pid is not None:
            # The agent only reaps a child after this, so the ID is still the child's.
            os.kill(self.pid, signal.SIGKILL)
            with suppress(ProcessLookupError):  # it has not started its own process group yet
                os.killpg(self.pid, signal.SIGKILL)
        self.connection.close()


def start(folder: str, destination: Destination | None) -> Handler:
    """Return a new handler. Raises RequestError if its destination is not available."""
    if destination is not None:
        with suppress(OSError):
            return Handler(_connect(destination), destination)
        if not destination.command:
            raise RequestError("failed", destination.if_down)

    agent_end, handler_end = socket.socketpair()
    with handler_end:
        pid = os.fork()
        if pid == 0:
            _become_handler(folder, destination, handler_end)
    return Handler(agent_end, destination, pid)


def _connect(destination: Destination) -> socket.socket:
    """Connect as the server's user, who could replace the socket with a link to any other."""
    directory, name = os.path.split(destination.socket)
    with accounts.acting_as(*accounts.ids(destination.user)), socket.socket(socket.AF_UNIX) as peer:
        peer.setblocking(False)
        with chdir(directory):  # the full path may be too long for a socket
            peer.connect(name)
        return peer.dup()


def _become_handler(
    folder: str, destination: Destination | None, connection: socket.socket
) -> NoReturn:
    try:
        os.setsid()
        # Keep none of the agent's other connections, or they would not close when it exits.
        os.closerange(FIRST_PRIVATE_DESCRIPTOR, connection.fileno())
        os.closerange(connection.fileno() + 1, os.sysconf("SC_OPEN_MAX"))

        if destination is None:
            responder.serve(connection, lambda request: request.run(folder))
        else:
            _run_server(destination, connection)
    finally:
        os._exit(0)


def _run_server(destination: Destination, connection: socket.socket) -> None:
    uid, gid = accounts.ids(destination.user)
    if uid != os.geteuid():
        os.setgroups([])
        os.setgid(gid)
        os.setuid(uid)

    # The user must not be able to write to the agent's own standard error.
    null = subprocess.DEVNULL
    subprocess.run(destination.command, stdin=connection, stdout=null, stderr=null, check=False)
