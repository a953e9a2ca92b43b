"""Call a submission's methods in a process that runs clients/driver.py."""

from __future__ import annotations

import json
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from faultline.course.grader.sandbox.installation import CLIENTS
from faultline.course.grader.sandbox.limits import Limits

#: The size limit for a reply, in bytes.
MAX_REPLY = 100 << 20


@dataclass(frozen=True)
class Reply:
    """A call's result or error, with its duration. `Cluster.call` adds the traffic, in bytes."""

    result: Any = None
    error: str = ""
    seconds: float = 0.0
    traffic: int = 0


class Driver:
    """A process that makes one call at a time. It prints to the file descriptor ``output``."""

    def __init__(self, limits: Limits, python: str, host: str, output: int) -> None:
        self._socket, theirs = socket.socketpair()
        with theirs:
            words = (python, "-u", CLIENTS / "driver.py", host)
            self.process = limits.start(*words, stdin=theirs.fileno(), stdout=output)
        self._received = bytearray()
        self.call = ""

    def send(self, call: str, *arguments: object) -> None:
        """Start a call without waiting for it."""
        self.call, self._received = call, bytearray()
        request = {"call": call, "arguments": arguments}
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
