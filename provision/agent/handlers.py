"""The processes that run requests for the agent, one request at a time.

Requests fork, change their user and trace other processes, so they cannot run in threads. A handler
is either a fork of the agent, or a connection to an unprivileged server. Nothing that such a server
sends is parsed as root, apart from the headers of its frames.
"""

import os
import pwd
import signal
import socket
import time
from contextlib import chdir, suppress
from typing import NoReturn

from faultline_common import host_speed
from faultline_common.protocol import responder
from faultline_common.protocol.frames import Frame, FrameBuffer, Kind
from faultline_common.protocol.messages import Destination, RequestError
from provision.agent import accounts, lifeline

FIRST_PRIVATE_DESCRIPTOR = 3
#: How long a server, which may be paused, has to reply to a ping.
PING_SECONDS = 2.0


class Handler:
    """The agent's end of the connection to a handler. `pid` is set if it is the agent's child.

    A child also has a `lifeline`, which is the write end of a pipe. It dies when that is closed.
    """

    def __init__(
        self,
        connection: socket.socket,
        destination: Destination | None,
        pid: int | None = None,
        lifeline: int | None = None,
    ) -> None:
        connection.setblocking(False)  # a handler that is paused must not hold up the others
        self.connection = connection
        self.destination = destination
        self.pid = pid
        self._lifeline = lifeline
        self.received = FrameBuffer()
        self.unsent = memoryview(b"")
        #: The number of the request that it is running, or None if it is idle.
        self.request: int | None = None
        #: How many of that request's items the controller has not used yet.
        self.unused_items = 0
        #: The request that waits for the reply to a ping, and so can still go to another handler.
        self.held: Frame | None = None
        self.is_new = True
        self._ping_deadline = 0.0

    def begin(self, request: Frame) -> None:
        """Send a request. If we could start another server instead, first ping this one."""
        self.request = request.number
        is_replaceable = self.destination is not None and self.destination.command
        has_just_been_started = self.is_new and self.pid is not None
        if is_replaceable and not has_just_been_started:
            self.held = request
            self.unsent = memoryview(Frame(request.number, Kind.PING).pack())
            self._ping_deadline = time.monotonic() + host_speed.timeout(PING_SECONDS)
        else:
            self.release(request)

    def release(self, request: Frame) -> None:
        self.held = None
        self.is_new = False
        self.unsent = memoryview(request.pack())

    def is_late(self) -> bool:
        return time.monotonic() > self._ping_deadline

    def kill(self) -> None:
        """End the handler, and the commands that its request is running."""
        if self.pid is not None:
            # The agent only reaps a child after this, so the ID is still the child's.
            os.kill(self.pid, signal.SIGKILL)
            with suppress(ProcessLookupError):  # it has not started its own process group yet
                os.killpg(self.pid, signal.SIGKILL)
        if self._lifeline is not None:
            os.close(self._lifeline)
        self.connection.close()


def start(folder: str, destination: Destination | None, *, may_connect: bool) -> Handler:
    """Return a new handler. Raises RequestError if its destination is not available."""
    if destination is not None and may_connect:
        with suppress(OSError):
            return Handler(_connect(destination), destination)
        if not destination.command:
            raise RequestError("failed", destination.if_down)

    agent_end, handler_end = socket.socketpair()
    read_end, write_end = os.pipe()
    with handler_end, open(read_end, "rb", buffering=0):
        pid = os.fork()
        if pid == 0:
            _become_handler(folder, destination, handler_end, read_end)
    return Handler(agent_end, destination, pid, write_end)


def _connect(destination: Destination) -> socket.socket:
    """Connect as the server's user, who could replace the socket with a link to any other."""
    directory, name = os.path.split(destination.socket)
    with accounts.acting_as(*accounts.ids(destination.user)), socket.socket(socket.AF_UNIX) as peer:
        peer.setblocking(False)
        with chdir(directory):  # the full path may be too long for a socket
            peer.connect(name)
        return peer.dup()


def _become_handler(
    folder: str, destination: Destination | None, connection: socket.socket, pipe: int
) -> NoReturn:
    try:
        os.setsid()
        lifeline.attach(pipe)

        # Keep none of the agent's other descriptors, or they would not close when it exits.
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            is_ours = descriptor in (connection.fileno(), pipe)
            if descriptor >= FIRST_PRIVATE_DESCRIPTOR and not is_ours:
                with suppress(OSError):  # listdir's own descriptor is already closed
                    os.close(descriptor)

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
        account = pwd.getpwuid(uid)
        os.environ.update(HOME=account.pw_dir, USER=account.pw_name, LOGNAME=account.pw_name)

    # The user must not be able to write to the agent's own standard error.
    null = os.open(os.devnull, os.O_WRONLY)
    for number, descriptor in enumerate((connection.fileno(), null, null)):
        os.dup2(descriptor, number)
    os.execvp(destination.command[0], destination.command)  # noqa: S606
