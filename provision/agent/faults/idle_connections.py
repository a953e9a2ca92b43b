"""Make idle TCP connections send a packet, so that the rules of `partition --reset` can reset them.

A firewall only resets a connection in reply to a packet, so a program that is waiting in recv()
would never notice the fault. We therefore hand each local socket a SYN in its peer's name, through
the loopback device. TCP discards such a SYN and sends an acknowledgement (RFC 5961, section 4). If
the rules reject the acknowledgement, the program gets ECONNRESET. If they do not, nothing changes.

`ss --kill` would be simpler, but many kernels lack it, and programs would get ECONNABORTED instead.
"""

import os
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

from provision.agent.faults import daemonize

#: ESTABLISHED, FIN_WAIT2 and CLOSE_WAIT. In the other states, TCP retransmits or has finished.
IDLE_STATES = ("01", "05", "08")
#: A socket ignores the SYN if it has answered a keepalive probe within the last 0.5 s.
REPEAT_SECONDS = 0.6
#: Connection tracking could take a plain SYN for a new connection, and lose track of the real one.
SYN_ACK = 0x12
TTL = 64


class Endpoint(NamedTuple):
    address: IPv4Address | IPv6Address
    port: int


def wake(peers: Sequence[str], ports: Sequence[int]) -> None:
    """Wake every connection with the addresses in `peers`, or only those that use `ports`."""
    addresses = set(map(ip_address, peers))

    def send_syns() -> bool:
        found = False
        for local, remote in list(_connections()):
            if remote.address in addresses and (not ports or {local.port, remote.port} & {*ports}):
                _send_syn(remote, local)
                found = True
        return found

    def repeat() -> None:
        time.sleep(REPEAT_SECONDS)
        send_syns()

    if send_syns():
        daemonize.start(repeat)


def _connections() -> Iterator[tuple[Endpoint, Endpoint]]:
    """Yield the local and remote endpoints of each TCP connection that may be idle."""
    for table in filter(os.path.exists, ("/proc/net/tcp", "/proc/net/tcp6")):
        with open(table) as lines:
            for _, local, remote, state, *_ in map(str.split, lines):
                if state in IDLE_STATES:
                    yield _endpoint(local), _endpoint(remote)


def _endpoint(text: str) -> Endpoint:
    """Parse an endpoint from /proc, which prints addresses as 32-bit words in native byte order."""
    digits, _, port = text.partition(":")
    words = [int(digits[start : start + 8], 16) for start in range(0, len(digits), 8)]
    address = ip_address(struct.pack(f"={len(words)}I", *words))
    return Endpoint(getattr(address, "ipv4_mapped", None) or address, int(port, 16))


def _send_syn(source: Endpoint, target: Endpoint) -> None:
    addresses, tcp = source.address.packed + target.address.packed, socket.IPPROTO_TCP
    segment = bytearray(struct.pack("!HH8xBB6x", source.port, target.port, 5 << 4, SYN_ACK))
    checksum = -(int.from_bytes(addresses + segment) + tcp + len(segment)) % 0xFFFF
    segment[16:18] = checksum.to_bytes(2)
    if target.address.version == 4:  # the kernel fills in the length and the checksum
        family, header = socket.AF_INET, struct.pack("!B7xBB2x", 0x45, TTL, tcp)
    else:
        family, header = socket.AF_INET6, struct.pack("!B3xHBB", 0x60, len(segment), tcp, TTL)
    try:
        raw = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW)
    except PermissionError:
        raise OSError(
            "--reset cannot reset idle connections without raw sockets. Grant this host the"
            " NET_RAW capability."
        ) from None
    with raw, suppress(OSError):  # the address may be gone, or another fault may block the packet
        raw.sendto(header + addresses + segment, (str(target.address), 0))
