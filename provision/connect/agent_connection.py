"""The connection to one running agent, which carries any number of requests at once."""

from __future__ import annotations

import itertools
import os
import socket
import subprocess
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from queue import SimpleQueue

from faultline_common.protocol.frames import HELLO, READ_BYTES, Frame, FrameBuffer, Kind
from provision.connect.contract import Connector, kill
from provision.connect.unnamed_file import unnamed_file

#: How long an agent gets to end its requests and exit, before it is killed.
EXIT_SECONDS = 2
#: The exit code of a launch if the host has no Python, or no agent.
NO_PYTHON = 127

#: The frames of one reply. None means that the connection has closed.
Inbox = SimpleQueue[Frame | None]


@dataclass(frozen=True)
class Launch:
    """A one-line shell command that starts an agent, once `handshake` has given it its input."""

    command: str
    handshake: Callable[[socket.socket], None] | None = None


class AgentConnection:
    """An agent that `launch` starts on the connector's host.

    The agent outlives the connector, and runs until `close` is called or this process exits.
    Requests can be sent at once, without waiting for it to start.
    """

    def __init__(self, connector: Connector, launch: Launch, *, outside: bool) -> None:
        #: True once the agent has started, and so may have run a request.
        self.has_started = False
        self.is_open = True
        #: True until the first request is submitted.
        self.is_unused = True
        #: The connectors that have seen the agent respond, or that started it.
        self.checked_by = weakref.WeakSet([connector])

        self._numbers = itertools.count(1)
        self._inboxes: dict[int, Inbox] = {}
        self._sending = threading.RLock()  # collecting an unfinished stream sends a frame
        self._closing = threading.Lock()
        self._owner = os.getpid()
        self._exit: tuple[int, str] | None = None
        self._handshake = launch.handshake
        self._handshake_error = ""
        #: The frames that wait for the end of the handshake, or None if frames can be sent.
        self._held: list[Frame] | None = [] if launch.handshake else None

        self._socket, agent_end = socket.socketpair()
        self._socket.settimeout(None)  # the caller's program may have set a default
        self._errors = unnamed_file()
        with agent_end:
            agent_end.settimeout(None)
            try:
                self._session = connector.start(
                    launch.command, agent_end, self._errors, outside=outside
                )
            except BaseException:
                self._socket.close()
                self._errors.close()
                raise

        _connections.add(self)
        self._reader = threading.Thread(target=self._read, name="agent", daemon=True)
        self._reader.start()

    def submit(self, payload: bytes, inbox: Inbox) -> int | None:
        """Send a request, whose reply will arrive in `inbox`, and return its number.

        Return None if it could not be sent, and so has not run.
        """
        self.is_unused = False
        number = next(self._numbers)
        self._inboxes[number] = inbox
        if self.is_open and self.send(Frame(number, Kind.REQUEST, payload)):
            return number

        self.forget(number)
        return None

    def forget(self, number: int) -> None:
        self._inboxes.pop(number, None)

    def send(self, frame: Frame) -> bool:
        """Send a frame. Return False if the connection has closed."""
        if self._owner != os.getpid():
            return False

        with self._sending:
            if self._held is not None:
                self._held.append(frame)
                return True
            try:
                self._socket.sendall(frame.pack(), socket.MSG_NOSIGNAL)
            except OSError:
                self.hang_up()
                return False
            except BaseException:  # Ctrl-C may have left half of the frame on the wire
                self.hang_up()
                raise
        return True

    def _read(self) -> None:
        """Deliver frames to their requests' inboxes, until the connection closes."""
        buffer = FrameBuffer()
        try:
            with suppress(OSError):
                self._shake_hands()
                data = self._read_past_hello()
                self._send_held_frames()
                while self.has_started:
                    for frame in buffer.feed(data):
                        if inbox := self._inboxes.get(frame.number):
                            inbox.put(frame)
                    if not (data := self._socket.recv(READ_BYTES)):
                        return
        finally:
            self.is_open = False
            for inbox in list(self._inboxes.values()):
                inbox.put(None)

    def _shake_hands(self) -> None:
        if self._handshake is None:
            return
        try:
            self._handshake(self._socket)
        except ConnectionError:  # the host's own error says more
            raise
        except Exception as error:
            self._handshake_error = str(error)
            self.hang_up()

    def _send_held_frames(self) -> None:
        with self._sending:
            frames = self._held or []
            self._held = None
            for frame in frames:
                self.send(frame)

    def _read_past_hello(self) -> bytes:
        """Skip what the login shell printed, and return the data that follows the agent's hello."""
        received = b""
        while data := self._socket.recv(READ_BYTES):
            received = received[-len(HELLO) :] + data
            _, hello, rest = received.partition(HELLO)
            if hello:
                self.has_started = True
                return rest
        return b""

    def hang_up(self) -> None:
        """Tell the agent to exit, without waiting for it."""
        self.is_open = False
        if self._owner == os.getpid():
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> tuple[int, str]:
        """End the agent and its requests. Return its exit code and its last error message."""
        self.hang_up()
        if self._owner != os.getpid():
            return 0, ""

        with self._closing:
            if self._exit is None:
                self._exit = self._await_exit()
            return self._exit

    def _await_exit(self) -> tuple[int, str]:
        process = self._session.process
        try:
            with suppress(subprocess.TimeoutExpired):
                process.wait(EXIT_SECONDS)
        finally:
            kill(process)
            self._session.release()

        if self._reader is not threading.current_thread():  # a finalizer can run in any thread
            self._reader.join()
        with self._socket, self._errors:
            self._errors.seek(0)
            errors = self._errors.read().decode("utf-8", "replace")
        return process.returncode, self._handshake_error or errors.strip().rpartition("\n")[-1]

    def _leave_to_parent(self) -> None:
        """Let go of the connection in a forked process, so that it closes when the parent exits."""
        self.is_open = False
        self._socket.close()
        _inherited.append(self)


_connections = weakref.WeakSet[AgentConnection]()
#: The parent's connections. Collecting one would remove the files of its SSH connection.
_inherited: list[AgentConnection] = []


def _after_fork() -> None:
    for connection in _connections:
        connection._leave_to_parent()
    _connections.clear()


os.register_at_fork(after_in_child=_after_fork)
