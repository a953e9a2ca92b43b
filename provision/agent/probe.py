"""Test which addresses this host can connect to, and how long that takes."""

import errno
import os
import selectors
import socket
import struct
import time
from collections.abc import Sequence

from provision.agent import accounts
from provision.agent.protocol import Request

#: The number of handshakes per measurement, and the interval between them. They may overlap.
TRIES, PAUSE_SECONDS = 7, 0.02


class Probe(Request[dict[str, str]]):
    """Try to connect to all `targets` (ADDRESS:PORT) in parallel, without sending data.

    The result maps each target to "" on success, or to an error name such as "ECONNREFUSED".
    `seconds` is the timeout.

    The connections are made as `user`, the workers' account, so they are subject to the same
    firewall rules as the workers. On a host with no firewall, `cuts` is the directory that lists
    the blocked connections.
    """

    targets: Sequence[str]
    seconds: float
    user: str = "root"
    cuts: str = ""

    def run(self, folder: str) -> dict[str, str]:
        with accounts.acting_as(*accounts.ids(self.user)):
            codes = _connect(self.targets, self.seconds, self.cuts)
        return {to: errno.errorcode.get(codes.get(to, errno.ETIMEDOUT), "") for to in self.targets}


def describe(error: str) -> str:
    """Convert an errno name to a human-readable message."""
    if error == "ETIMEDOUT":
        return "no answer"
    return os.strerror(getattr(errno, error)) if hasattr(errno, error) else error


def _quiet_socket() -> socket.socket:
    """Return a socket that resets its connection instead of completing the TCP handshake.

    The server never sees the connection, so it does not log a failed TLS handshake for each probe.
    """
    connection = socket.socket()
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return connection


def _connect(targets: Sequence[str], seconds: float, cuts: str) -> dict[str, int]:
    """Try to connect to each target, and map it to 0 on success or an errno on failure.

    Targets that do not respond in time are omitted.
    """
    codes: dict[str, int] = {}
    waiting = selectors.DefaultSelector()
    cut = {name.partition("_")[0] for name in (os.listdir(cuts) if os.path.isdir(cuts) else ())}
    for target in (target for target in targets if target not in cut):
        address, _, port = target.rpartition(":")
        connection = _quiet_socket()
        connection.setblocking(False)
        code = connection.connect_ex((address, int(port)))
        if code in (0, errno.EINPROGRESS):
            waiting.register(connection, selectors.EVENT_WRITE, target)
        else:
            codes[target] = code
            connection.close()
    end = time.monotonic() + seconds
    has_ended = False
    while waiting.get_map() and not has_ended:
        # After the time limit, check once more: a busy machine may have delayed this process.
        has_ended = (remaining := end - time.monotonic()) <= 0
        for key, _ in waiting.select(max(0.0, remaining)):
            assert isinstance(key.fileobj, socket.socket)  # noqa: S101 - as registered
            codes[key.data] = key.fileobj.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            waiting.unregister(key.fileobj)
            key.fileobj.close()
    return codes


class MeasureRoundTrips(Request[dict[str, float | None]]):
    """Measure the round-trip time to each target (ADDRESS:PORT) by timing TCP handshakes.

    The port does not have to be open, because a refused connection also takes one round trip. The
    result maps each target to its median time in milliseconds, or to None if the target does not
    respond within `seconds`.
    """

    targets: Sequence[str]
    seconds: float

    def run(self, folder: str) -> dict[str, float | None]:
        from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415 - Probe does not need it
        from statistics import median  # noqa: PLC0415

        with ThreadPoolExecutor(TRIES * len(self.targets)) as pool:
            tries = {to: pool.map(self._time, [to] * TRIES, range(TRIES)) for to in self.targets}
        answered = {to: list(filter(None, times)) for to, times in tries.items()}
        return {to: round(1000 * median(ts), 2) if ts else None for to, ts in answered.items()}

    def _time(self, target: str, number: int) -> float | None:
        time.sleep(PAUSE_SECONDS * (number + 1))
        address, _, port = target.rpartition(":")
        with _quiet_socket() as connection:
            connection.settimeout(self.seconds)
            began = time.monotonic()
            code = connection.connect_ex((address.encode(), int(port)))
            return time.monotonic() - began if code in (0, errno.ECONNREFUSED) else None
