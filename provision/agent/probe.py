"""Test which addresses this host can connect to."""

import errno
import os
import selectors
import socket
import struct
from collections.abc import Sequence
from contextlib import ExitStack

from faultline_common.waiting import Deadline
from provision.agent import accounts
from provision.agent.protocol import Request

#: The value of SO_LINGER (enabled, for 0 s) with which closing a socket resets its connection.
RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class Probe(Request[dict[str, str]]):
    """Try to connect to all `targets` (ADDRESS:PORT) in parallel, without sending data.

    The result maps each target to "" on success, or to an error name such as "ECONNREFUSED".
    `seconds` is the timeout.

    The connections are made as `user`, the workers' account, so they are subject to the same
    firewall rules as the workers. On a host with no firewall, `cuts` is the directory that lists
    the blocked connections.

    The `unawaited` targets are tried too, but only for as long as the others take.
    """

    targets: Sequence[str]
    seconds: float
    user: str = "root"
    cuts: str = ""
    unawaited: Sequence[str] = ()

    def run(self, folder: str) -> dict[str, str]:
        with accounts.acting_as(*accounts.ids(self.user)):
            blocked = _blocked_targets(self.cuts)
            unblocked = [target for target in self.targets if target not in blocked]
            codes = _connect(unblocked, self.seconds, self.unawaited)

        return {target: _error_name(codes.get(target)) for target in self.targets}


def _error_name(code: int | None) -> str:
    """Return the name of an errno value, or "" for success. None means that nobody answered."""
    if code is None:
        return "ETIMEDOUT"
    return errno.errorcode.get(code, "")


def describe(error: str) -> str:
    """Convert an errno name to a human-readable message."""
    if error == "ETIMEDOUT":
        return "no answer"
    return os.strerror(getattr(errno, error)) if hasattr(errno, error) else error


def quiet_socket() -> socket.socket:
    """Return a socket that resets its connection instead of completing the TCP handshake.

    The server never sees the connection, so it does not log a failed TLS handshake for each probe.
    """
    connection = socket.socket()
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
    return connection


def _blocked_targets(cuts: str) -> set[str]:
    """Return the targets that have a file in the directory `cuts`, named TARGET_SUFFIX."""
    if not os.path.isdir(cuts):
        return set()
    return {name.partition("_")[0] for name in os.listdir(cuts)}


def _connect(targets: Sequence[str], seconds: float, unawaited: Sequence[str]) -> dict[str, int]:
    """Try to connect to each target, and map it to 0 on success or an errno on failure.

    Targets that do not respond in time are omitted.
    """
    codes = {}
    # A socket that stayed open would go on sending its SYN.
    with selectors.DefaultSelector() as pending, ExitStack() as connections:
        for target in targets:
            address, _, port = target.rpartition(":")
            connection = connections.enter_context(quiet_socket())
            connection.setblocking(False)

            code = connection.connect_ex((address, int(port)))
            if code in (0, errno.EINPROGRESS):
                pending.register(connection, selectors.EVENT_WRITE, data=(target, connection))
            else:
                codes[target] = code
                connection.close()

        awaited = set(targets).difference(codes, unawaited)
        return codes | _await_handshakes(pending, awaited, seconds)


def _await_handshakes(
    pending: selectors.BaseSelector, awaited: set[str], seconds: float
) -> dict[str, int]:
    """Wait up to `seconds` for the `awaited` targets. Return each finished attempt's errno or 0."""
    codes: dict[str, int] = {}
    deadline = Deadline(seconds)
    while pending.get_map():
        seconds_left = deadline.seconds_left if awaited - codes.keys() else 0
        for key, _ in pending.select(seconds_left):
            target, connection = key.data
            codes[target] = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            pending.unregister(connection)
            connection.close()

        # A busy machine may have delayed us, so always poll one last time after the deadline.
        was_last_poll = seconds_left == 0
        if was_last_poll:
            break
    return codes
