"""Step a worker or a repair through its Redis commands, so that a fault lands at an exact point.

While a gate is open, a stepped process (see clients/driver.py) connects to it before each command,
and sends the command only after the grader has closed that connection.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from faultline.grader.sandbox.replicated.network import ADDRESSES

PATH = Path("/run/gate.sock")
POLL_SECONDS = 0.02


@dataclass(frozen=True)
class Step:
    """A command that is about to be sent, and the host that it goes to."""

    server: str
    command: str


class Gate:
    """A context manager that holds back a host's stepped commands, and releases them on exit."""

    def __init__(self, host: str) -> None:
        self._host = host

    def __enter__(self) -> Gate:
        self._listener = socket.create_server(str(PATH), family=socket.AF_UNIX)
        self._listener.settimeout(POLL_SECONDS)
        self._held: socket.socket | None = None
        PATH.chmod(0o666)
        return self

    def __exit__(self, *_: object) -> None:
        PATH.unlink()
        self._listener.close()
        if self._held:
            self._held.close()

    def steps(self, is_over: Callable[[], bool]) -> Iterator[Step]:
        """Yield each command before it is sent, until ``is_over`` returns true.

        Asking for the next command releases the previous one. Leaving the loop keeps it waiting.
        """
        hosts = {address: host for host, address in ADDRESSES.items()}
        while not is_over():
            with suppress(TimeoutError):
                self._held, _ = self._listener.accept()
                self._held.settimeout(60)
                address, _, command = self._held.recv(100).decode(errors="replace").partition(" ")
                yield Step(hosts.get(address, self._host), command)
                self._held.close()
