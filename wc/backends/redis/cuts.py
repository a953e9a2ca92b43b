"""Simulate partitions without a firewall by stalling connections as if packets were dropped.

A partition creates an empty file named ADDRESS:PORT_DIRECTION_ID in the host's `cuts` directory. If
the direction is `to`, nothing is sent to that server. If it is `from`, the server executes calls
but its responses are held back. Either direction blocks new connections. A stalled call resumes
when the partition heals, or fails after its normal timeout.

This is done in the client because a proxy would slow down healthy connections too.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import redis

from wc.backends.redis.tls_connection import Connection

POLL_SECONDS = 0.02

# The directions of a cut, as they appear in a file's name.
TO_SERVER = "to"
FROM_SERVER = "from"
EITHER_WAY = ""  # a prefix of both


class StallingConnection(Connection):
    """A connection that stalls while the ``cuts`` directory has a file for its server."""

    def __init__(self, *, cuts: Path, **options: Any) -> None:
        self._cuts = cuts
        super().__init__(**options)

    def _connect(self) -> socket.socket:
        if not self._wait_until_open(EITHER_WAY, time.monotonic(), self.socket_connect_timeout):
            raise TimeoutError
        return super()._connect()

    def send_packed_command(self, command: Iterable[bytes], check_health: bool = True) -> None:
        self._stall(TO_SERVER, began=time.monotonic())
        super().send_packed_command(command, check_health)  # type: ignore[no-untyped-call]

    def read_response(self, *arguments: Any, **options: Any) -> Any:
        began = time.monotonic()
        try:
            return super().read_response(*arguments, **options)
        finally:  # error responses must be held back too
            self._stall(FROM_SERVER, began)

    def _stall(self, direction: str, began: float) -> None:
        """Hold up an established connection while it is cut, and time out as a socket would."""
        if self._sock and not self._wait_until_open(direction, began, self.socket_timeout):
            self.disconnect()
            raise redis.TimeoutError(f"Timeout reading from {self.host}:{self.port}")

    def _wait_until_open(self, direction: str, began: float, timeout: float | None) -> bool:
        """Wait until traffic can flow in ``direction``.

        Return False if it is still cut ``timeout`` seconds after the monotonic time ``began``.
        """
        cut_prefix = f"{self.host}:{self.port}_{direction}"
        while any(name.startswith(cut_prefix) for name in _names(self._cuts)):
            if timeout is not None and time.monotonic() > began + timeout:
                return False
            time.sleep(POLL_SECONDS)
        return True


def _names(folder: Path) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:  # no partition has been injected yet
        return []
