"""Make idle TCP connections send a packet, so that the rules of `partition --reset` can reset them.

A firewall only resets a connection in reply to a packet, so a program that is waiting in recv()
would never notice the fault. We therefore hand each local socket a SYN in its peer's name, through
the loopback device. TCP discards such a SYN and sends an acknowledgement (RFC 5961, section 4). If
the rules reject the acknowledgement, the program gets ECONNRESET. If they do not, nothing changes.

`ss --kill` would be simpler, but many kernels lack it, and programs would get ECONNABORTED instead.
"""

import socket
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address

from provision.agent import daemonize, socket_tables
from provision.agent.socket_tables import Endpoint

#: In the other states, TCP retransmits or has finished.
IDLE_STATES = (socket_tables.ESTABLISHED, socket_tables.FIN_WAIT2, socket_tables.CLOSE_WAIT)
#: A socket ignores the SYN if it has answered a keepalive probe within the last 0.5 s.
REPEAT_SECONDS = 0.6
#: Connection tracking could take a plain SYN for a new connection, and lose track of the real one.
SYN_ACK = 0x12
TTL = 64
#: The first byte of an IP header without options.
IPV4_START = 0x45
IPV6_START = 0x60
#: The byte of a TCP header that gives its length, which is five words without options.
TCP_DATA_OFFSET = 5 << 4
TCP_CHECKSUM = slice(16, 18)


def wake(peers: Sequence[str], ports: Sequence[int]) -> None:
    """Wake every connection with the addresses in `peers`, or only those that use `ports`."""

    def wake_again() -> None:
        time.sleep(REPEAT_SECONDS)  # a socket ignores a SYN that comes just after a keepalive probe
        _send_syns(peers, ports)

    woken_count = _send_syns(peers, ports)
    if woken_count:
        daemonize.start(wake_again)


def _send_syns(peers: Sequence[str], ports: Sequence[int]) -> int:
    """Send a SYN to our end of each matching connection, and return how many were sent."""
    peer_addresses = {ip_address(peer) for peer in peers}
    sent = 0
    for connection in socket_tables.read(socket_tables.TCP_TABLES, IDLE_STATES):
        local = connection.local.unmapped()
        remote = connection.remote.unmapped()
        if remote.address in peer_addresses and _matches_ports(local, remote, ports):
            _send_syn(source=remote, target=local)
            sent += 1
    return sent


def _matches_ports(local: Endpoint, remote: Endpoint, ports: Sequence[int]) -> bool:
    """Return True if either end of a connection uses one of `ports`, or if `ports` is empty."""
    if not ports:
        return True
    return local.port in ports or remote.port in ports


def _send_syn(source: Endpoint, target: Endpoint) -> None:
    family = socket.AF_INET if target.address.version == 4 else socket.AF_INET6
    try:
        raw_socket = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW)
    except PermissionError:
        raise OSError(
            "--reset cannot reset idle connections without raw sockets. Grant this host the"
            " NET_RAW capability."
        ) from None

    segment = _tcp_segment(source, target)
    packet = _ip_header(source, target, len(segment)) + segment
    # Sending fails if the address is gone, or if another fault blocks the packet.
    with raw_socket, suppress(OSError):
        raw_socket.sendto(packet, (str(target.address), 0))


def _ip_header(source: Endpoint, target: Endpoint, segment_bytes: int) -> bytes:
    addresses = source.address.packed + target.address.packed
    if target.address.version == 4:  # the kernel fills in the length and the checksum
        return struct.pack("!B7xBB2x", IPV4_START, TTL, socket.IPPROTO_TCP) + addresses
    return struct.pack("!B3xHBB", IPV6_START, segment_bytes, socket.IPPROTO_TCP, TTL) + addresses


def _tcp_segment(source: Endpoint, target: Endpoint) -> bytes:
    """Build a segment with the SYN and ACK flags, no data, and zeros as its sequence numbers."""
    header = struct.pack("!HH8xBB6x", source.port, target.port, TCP_DATA_OFFSET, SYN_ACK)

    segment = bytearray(header)
    segment[TCP_CHECKSUM] = _tcp_checksum(source, target, header).to_bytes(2)
    return bytes(segment)


def _tcp_checksum(source: Endpoint, target: Endpoint, header: bytes) -> int:
    """Negate the sum of the addresses, header, protocol and length, as 16-bit words (RFC 1071)."""
    data = source.address.packed + target.address.packed + header
    # The sum is modulo 0xFFFF, where a long integer is equal to the sum of its words.
    word_sum = int.from_bytes(data) + socket.IPPROTO_TCP + len(header)
    return -word_sum % 0xFFFF
