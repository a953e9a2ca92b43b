"""Simulate partitions without a firewall by stalling connections as if packets were dropped.

A partition creates an empty file named ADDRESS:PORT_DIRECTION_ID in the host's `cuts` directory. If
the direction is `to`, nothing is sent to that server. If it is `from`, the server executes calls
but its responses are held back. Either direction blocks new connections. A stalled call resumes
when the partition heals, or fails after its normal timeout.

This is done in the client because a proxy would slow down healthy connections too.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import redis

from wc.backends.redis.tls_connection import Connection

POLL_SECONDS = 0.02


class StallingConnection(Connection):
    def __init__(self, *, cuts: Path, **options: Any) -> None:
        self._cuts = cuts
        super().__init__(**options)

    def _connect(self) -> Any:
        if not self._passes("", time.monotonic(), self.socket_connect_timeout):
            raise TimeoutError
        return super()._connect()

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        if self._sock and not self._passes("to", time.monotonic(), self.socket_timeout):
            raise self._timed_out()
        super().send_packed_command(command, check_health)  # type: ignore[no-untyped-call]

    def read_response(self, *arguments: Any, **options: Any) -> Any:
        began = time.monotonic()
        try:
            return super().read_response(*arguments, **options)
        finally:  # error responses must be held back too
            if self._sock and not self._passes("from", began, self.socket_timeout):
                raise self._timed_out()

    def _passes(self, direction: str, began: float, seconds: float | None) -> bool:
        """Wait until traffic can flow in ``direction``, or return False on timeout.

        An empty ``direction`` means both directions.
        """
        prefix = f"{self.host}:{self.port}_{direction}"
        while any(name.startswith(prefix) for name in _names(self._cuts)):
            if seconds is not None and time.monotonic() > began + seconds:
                return False
            time.sleep(POLL_SECONDS)
        return True

    def _timed_out(self) -> redis.TimeoutError:
        self.disconnect()  # type: ignore[no-untyped-call]
        return redis.TimeoutError(f"Timeout reading from {self.host}:{self.port}")


def _names(folder: Path) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:  # no partition has been injected yet
        return []
