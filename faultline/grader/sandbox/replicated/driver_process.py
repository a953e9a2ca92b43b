"""Call a submission's methods in a process that runs clients/driver.py.

A call can be stepped through its Redis commands, so that a fault lands at an exact point. While a
`Gate` is open, a stepped process connects to it before each command, and sends the command only
after the grader has closed that connection.

Pausing Redis instead would race with the submission's own timeouts.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from faultline.grader.sandbox.installation import CLIENTS
from faultline.grader.sandbox.limits import Limits
from faultline.grader.sandbox.replicated.network import ADDRESSES

#: The size limit for a reply, in bytes.
MAX_REPLY = 100 << 20
GATE_SOCKET = Path("/run/gate.sock")
POLL_SECONDS = 0.02


@dataclass(frozen=True)
class Reply:
    """A call's result or error, with its duration and the bytes that it sent and received."""

    result: Any = None
    error: str = ""
    seconds: float = 0.0
    traffic: int = 0


class Driver:
    """A process that makes one call at a time. It prints to the file descriptor ``output``."""

    def __init__(self, limits: Limits, python: str, output: int) -> None:
        self._socket, theirs = socket.socketpair()
        with theirs:
            words = (python, "-u", CLIENTS / "driver.py")
            self.process = limits.start(*words, stdin=theirs.fileno(), stdout=output)
        self._received = bytearray()
        self.call = ""

    def send(
        self, call: str, *arguments: object, stepped: bool = False, quiet: bool = False
    ) -> None:
        """Start a call without waiting for it.

        If ``stepped`` is true, its Redis commands wait at the `Gate`. If ``quiet`` is true, an
        exception is expected, so its traceback is not printed.
        """
        self.call, self._received = call, bytearray()
        request = {"call": call, "arguments": arguments, "stepped": stepped, "quiet": quiet}
        with suppress(ConnectionError):  # `reply` reports that the process has exited
            self._socket.sendall(json.dumps(request).encode() + b"\n")

    def reply(self) -> Reply | None:
        """Return the reply to the last call, or None if the call is still running."""
        try:
            while not self._received.endswith(b"\n"):
                if len(self._received) > MAX_REPLY:
                    return Reply(error=f"{self.call}() returned more than {MAX_REPLY >> 20} MB.")
                if not (block := self._socket.recv(1 << 20, socket.MSG_DONTWAIT)):
                    break
                self._received += block
            else:
                return Reply(**json.loads(self._received))
        except (BlockingIOError, ConnectionError):
            if self.process.poll() is None:
                return None
        return Reply(error=f"The driver exited during its call to {self.call}().")


@dataclass(frozen=True)
class HeldCommand:
    """A command that is about to be sent, and the host that it goes to."""

    server: str
    name: str


class Gate(AbstractContextManager["Gate"]):
    """A context manager that holds back a host's stepped commands, and releases them on exit."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._listener = socket.create_server(str(GATE_SOCKET), family=socket.AF_UNIX)
        self._listener.settimeout(POLL_SECONDS)
        self._held: socket.socket | None = None
        GATE_SOCKET.chmod(0o666)

    def __exit__(self, *_: object) -> None:
        GATE_SOCKET.unlink()
        self._listener.close()
        if self._held:
            self._held.close()

    def steps(self, is_over: Callable[[], bool]) -> Iterator[HeldCommand]:
        """Yield each command before it is sent, until ``is_over`` returns true.

        Asking for the next command releases the previous one. Leaving the loop keeps it waiting.
        """
        hosts = {address: host for host, address in ADDRESSES.items()}
        while not is_over():
            with suppress(TimeoutError):
                self._held, _ = self._listener.accept()
                self._held.settimeout(60)
                address, _, command = self._held.recv(100).decode(errors="replace").partition(" ")
                yield HeldCommand(hosts.get(address, self._host), command)
                self._held.close()
