"""Read the kernel's tables of TCP and UDP sockets, in /proc/net (see proc_net(5)).

Use psutil to find a process's sockets. It does not report a socket's owner or its queue, and it
reads every open file on the machine to list all sockets.
"""

import struct
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

TCP_TABLES = ("tcp", "tcp6")
UDP_TABLES = ("udp", "udp6")

# Socket states, as the tables print them.
ESTABLISHED = "01"
FIN_WAIT2 = "05"
CLOSE_WAIT = "08"
LISTEN = "0A"
#: The state of a UDP socket that is waiting for packets from anyone.
UNCONNECTED = "07"

#: The tables print an address as 32-bit words, each in hexadecimal and in native byte order.
WORD_DIGITS = 8


class Endpoint(NamedTuple):
    address: IPv4Address | IPv6Address
    port: int

    def unmapped(self) -> "Endpoint":
        """Convert an address such as ::ffff:10.0.0.1, which IPv6 sockets use for IPv4, to IPv4."""
        if isinstance(self.address, IPv6Address) and self.address.ipv4_mapped:
            return Endpoint(self.address.ipv4_mapped, self.port)
        return self


class SocketRow(NamedTuple):
    """A socket in this process's network namespace."""

    local: Endpoint
    remote: Endpoint
    #: The unread bytes or, for a listening TCP socket, the connections waiting to be accepted.
    receive_queue: int
    uid: int


def read(tables: Iterable[str], states: Collection[str]) -> list[SocketRow]:
    """Return the sockets that are in one of the given states.

    A table can repeat a row if it changes while it is being read.
    """
    rows = []
    for table in tables:
        # A kernel without IPv6 lacks its tables.
        with suppress(FileNotFoundError), open(f"/proc/net/{table}") as lines:
            for line in lines:
                _, local, remote, state, queues, _, _, uid, *_ = line.split()
                if state in states:
                    rows.append(_parse_row(local, remote, queues, uid))
    return rows


def _parse_row(local: str, remote: str, queues: str, uid: str) -> SocketRow:
    _send_queue, _, receive_queue = queues.partition(":")
    return SocketRow(
        local=_parse_endpoint(local),
        remote=_parse_endpoint(remote),
        receive_queue=int(receive_queue, 16),
        uid=int(uid),
    )


def _parse_endpoint(text: str) -> Endpoint:
    """Parse an address and port, such as 0100007F:18EB for 127.0.0.1:6379 on x86."""
    digits, _, port = text.partition(":")
    starts = range(0, len(digits), WORD_DIGITS)
    words = [int(digits[start : start + WORD_DIGITS], 16) for start in starts]
    packed_address = struct.pack(f"={len(words)}I", *words)
    return Endpoint(ip_address(packed_address), int(port, 16))
