"""Get sockets in a host's network from a helper process that runs there.

Without root, a process cannot enter a host's network and come back. But a socket belongs to the
network in which it was created, even after it has been passed to another process.

The helper runs this file with `python -I -S`, so it may only import the standard library.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import subprocess
import sys
import weakref
from collections.abc import Sequence
from contextlib import suppress

#: A request has a socket's family, type and protocol. It carries a connection for the reply, so
#: that threads and forked processes can share one helper.
REQUEST = struct.Struct("iii")
#: A reply has an error number, or else it is 0 and carries the new socket.
REPLY = struct.Struct("i")


class SocketSource:
    """Starts a helper behind the command prefix ``enter_host``. Raises OSError if that fails.

    The helper exits once this object is no longer in use. ``network`` is the inode of its network
    namespace.
    """

    def __init__(self, enter_host: Sequence[str]) -> None:
        self._requests, helper_end = _connection()
        weakref.finalize(self, self._requests.close)

        with helper_end:
            # This does not block, because the helper moves itself to the background.
            started = subprocess.run(
                [*enter_host, sys.executable, "-IS", __file__],
                stdin=helper_end.fileno(),
                capture_output=True,
                text=True,
                cwd="/",
                start_new_session=True,
                check=False,
            )
        if not started.stdout:
            _, _, last_error_line = started.stderr.strip().rpartition("\n")
            raise OSError(errno.ENETDOWN, last_error_line)

        self.network = int(started.stdout)

    def create(self, family: int, kind: int, protocol: int) -> int:
        """Return the descriptor of a new socket. Raises OSError as `socket.socket` does."""
        reply = b""
        our_end, helper_end = _connection()
        with our_end, suppress(ConnectionError):
            with helper_end:
                request = REQUEST.pack(family, kind, protocol)
                socket.send_fds(self._requests, [request], [helper_end.fileno()])
            reply, descriptors, _, _ = socket.recv_fds(our_end, REPLY.size, maxfds=1)

        if not reply:
            raise OSError(errno.ENETDOWN, "The host was destroyed during the inside() block.")

        (error_number,) = REPLY.unpack(reply)
        if not descriptors:
            error_number = error_number or errno.EMFILE  # the kernel had no room for the socket
            raise OSError(error_number, os.strerror(error_number))

        os.set_inheritable(descriptors[0], False)
        return descriptors[0]


def _connection() -> tuple[socket.socket, socket.socket]:
    """Return the two ends of a connection for messages, ignoring any default socket timeout."""
    ends = socket.socketpair(type=socket.SOCK_SEQPACKET)
    for end in ends:
        end.settimeout(None)
    return ends


def _run_helper() -> None:
    """Print this network's inode, and then answer requests in the background until they end."""
    print(os.stat("/proc/self/ns/net").st_ino, flush=True)
    if os.fork():
        return

    # The caller waits for the end of our output.
    os.close(sys.stdout.fileno())
    os.close(sys.stderr.fileno())

    requests = socket.socket(fileno=sys.stdin.fileno())
    while True:
        request, descriptors, _, _ = socket.recv_fds(requests, REQUEST.size, maxfds=1)
        if not descriptors:
            return

        # The caller may have been interrupted in the meantime.
        with suppress(OSError), socket.socket(fileno=descriptors[0]) as caller:
            _send_new_socket(caller, request)


def _send_new_socket(caller: socket.socket, request: bytes) -> None:
    try:
        new_socket = socket.socket(*REQUEST.unpack(request))
    except OSError as error:
        caller.send(REPLY.pack(error.errno))
        return

    with new_socket:
        socket.send_fds(caller, [REPLY.pack(0)], [new_socket.fileno()])


if __name__ == "__main__":
    _run_helper()
