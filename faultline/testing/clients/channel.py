"""Let clients call functions in the test's process.

Each call uses a new connection, so any thread or forked process of a client can make one, and a
client that is paused or killed during a call does not affect the others.
"""

from __future__ import annotations

import pickle
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

Functions = Mapping[str, Callable[..., object]]


class FatalError(BaseException):
    """Stops a client. It is not an Exception, so it cannot be mistaken for a missing response."""


def call(channel: int, name: str, *arguments: object) -> Any:
    """Call a function that the test is serving. Raises FatalError if the function fails."""
    ours, theirs = socket.socketpair()
    ours.settimeout(None)  # override any default socket timeout
    with ours, ours.makefile("rb") as reply:
        with theirs, socket.socket(fileno=socket.dup(channel)) as server:
            server.settimeout(None)
            socket.send_fds(server, [pickle.dumps((name, arguments))], [theirs.fileno()])
        result = pickle.load(reply)  # noqa: S301 - trusted input
    if isinstance(result, FatalError):
        raise result
    return result


@contextmanager
def serving(functions: Functions) -> Iterator[int]:
    """Serve functions in background threads, and yield the descriptor that clients `call`."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    ours.settimeout(None)
    server = threading.Thread(target=_serve, args=(ours, functions), daemon=True)
    with ours, theirs:
        server.start()
        try:
            yield theirs.fileno()
        finally:
            theirs.shutdown(socket.SHUT_RDWR)
            server.join()


def _serve(server: socket.socket, functions: Functions) -> None:
    def answer(request: bytes, descriptor: int) -> None:
        try:
            name, arguments = pickle.loads(request)  # noqa: S301
            reply = pickle.dumps(functions[name](*arguments))
        except BaseException as error:
            reply = pickle.dumps(FatalError(str(error)))
        with suppress(OSError), socket.socket(fileno=descriptor) as caller:  # it may have died
            caller.settimeout(None)
            caller.sendall(reply, socket.MSG_NOSIGNAL)

    while (message := socket.recv_fds(server, 1 << 16, 1))[1]:
        threading.Thread(target=answer, args=(message[0], *message[1]), daemon=True).start()
