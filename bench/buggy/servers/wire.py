"""The servers' client protocol, which sends one line of JSON per request and response."""

import json
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

PORT = 7000
TIMEOUT = 1.0
_idle: dict[str, socket.socket] = {}


def call(address: str, *request: object) -> Any:
    """Send a request once, and return the response. Raises OSError if there is none."""
    connection = _idle.pop(address, None) or socket.create_connection((address, PORT), TIMEOUT)
    try:
        connection.sendall(f"{json.dumps(request)}\n".encode())
        with connection.makefile() as lines:
            line = lines.readline()
        if not line.endswith("\n"):
            raise ConnectionError("The server closed the connection.")
    except OSError:
        connection.close()
        raise
    _idle[address] = connection
    return json.loads(line)


def serve(address: str, handle: Callable[..., object]) -> None:
    """Answer requests forever. If ``handle`` raises OSError, the connection is closed."""

    def answer(connection: socket.socket) -> None:
        with suppress(OSError), connection, connection.makefile() as lines:
            for line in lines:
                connection.sendall(f"{json.dumps(handle(*json.loads(line)))}\n".encode())

    listener = socket.create_server((address, PORT))
    while True:
        with suppress(ConnectionError):
            threading.Thread(target=answer, args=[listener.accept()[0]], daemon=True).start()
