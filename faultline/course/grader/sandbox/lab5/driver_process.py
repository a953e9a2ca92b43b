"""Call a submission's methods in a process that runs clients/driver.py."""

from __future__ import annotations

import json
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from faultline.course.grader.sandbox.limits import Limits
from faultline.course.grader.sandbox.paths import CLIENTS

MAX_REPLY_BYTES = 100 << 20
BLOCK_BYTES = 1 << 20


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
        self.host = host
        #: The name of the last call.
        self.call = ""
        self._received = bytearray()

        self._socket, driver_end = socket.socketpair()
        with driver_end:
            command = (python, "-u", CLIENTS / "driver.py", host)
            self.process = limits.start(*command, stdin=driver_end.fileno(), stdout=output)

    def send(self, call: str, *arguments: object) -> None:
        """Start a call without waiting for it."""
        self.call = call
        self._received = bytearray()

        request = json.dumps({"call": call, "arguments": arguments})
        with suppress(ConnectionError):  # `reply` reports that the process has exited
            self._socket.sendall(f"{request}\n".encode())

    def reply(self) -> Reply | None:
        """Return the reply to the last call, or None if the call is still running."""
        exited = Reply(error=f"The driver exited during its call to {self.call}().")
        while not self._received.endswith(b"\n"):
            if len(self._received) > MAX_REPLY_BYTES:
                return Reply(error=f"{self.call}() returned more than {MAX_REPLY_BYTES >> 20} MB.")

            try:
                block = self._socket.recv(BLOCK_BYTES, socket.MSG_DONTWAIT)
            except (BlockingIOError, ConnectionError):
                # The workers inherit the socket, so it can stay open after the driver has exited.
                return None if self.process.poll() is None else exited
            if not block:
                return exited
            self._received += block

        return Reply(**json.loads(self._received))
