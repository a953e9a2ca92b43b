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

#: The maximum size of a pickled request. Replies can have any size.
MAX_REQUEST_BYTES = 64 << 10


class FatalError(BaseException):
    """Stops a client. It is not an Exception, so it cannot be mistaken for a missing response."""


def call(channel: int, name: str, *arguments: object) -> Any:
    """Call a function that the test is serving. Raises FatalError if the function fails."""
    # The request carries one end of a new connection, on which the test will send its reply.
    our_end, their_end = socket.socketpair()
    our_end.settimeout(None)  # override any default socket timeout
    with our_end, our_end.makefile("rb") as reply:
        with their_end, socket.socket(fileno=socket.dup(channel)) as server:
            server.settimeout(None)
            request = pickle.dumps((name, arguments))
            socket.send_fds(server, [request], [their_end.fileno()])
        result = pickle.load(reply)  # noqa: S301 - trusted input

    if isinstance(result, FatalError):
        raise result
    return result


@contextmanager
def serving(functions: Functions) -> Iterator[int]:
    """Serve functions in background threads, and yield the descriptor that clients `call`."""
    server_end, client_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    server_end.settimeout(None)
    server_thread = threading.Thread(target=_serve, args=(server_end, functions), daemon=True)

    with server_end, client_end:
        server_thread.start()
        try:
            yield client_end.fileno()
        finally:
            client_end.shutdown(socket.SHUT_RDWR)
            server_thread.join()


def _serve(server: socket.socket, functions: Functions) -> None:
    """Answer each request in a new thread, until the channel is shut down."""
    while True:
        request, descriptors, _, _ = socket.recv_fds(server, MAX_REQUEST_BYTES, maxfds=1)
        if not descriptors:
            return

        arguments = (functions, request, descriptors[0])
        threading.Thread(target=_answer, args=arguments, daemon=True).start()


def _answer(functions: Functions, request: bytes, reply_descriptor: int) -> None:
    """Call the requested function, and send its result or a FatalError to the caller."""
    try:
        name, arguments = pickle.loads(request)  # noqa: S301 - trusted input
        reply = pickle.dumps(functions[name](*arguments))
    except BaseException as error:
        reply = pickle.dumps(FatalError(str(error)))

    # The caller may have died in the meantime.
    with suppress(OSError), socket.socket(fileno=reply_descriptor) as caller:
        caller.settimeout(None)
        caller.sendall(reply, socket.MSG_NOSIGNAL)
