"""Delay incoming packets with NFQUEUE on kernels that do not have netem.

The packets stay in the kernel, and only their IDs are sent to us over netlink (see
linux/netfilter/nfnetlink_queue.h). As with netem, each packet's delay is drawn uniformly from the
configured delay plus or minus the jitter. Also as with netem, packets that do not fit in the queue
are dropped, so that none can arrive early.
"""

import heapq
import math
import os
import random
import select
import signal
import socket
import struct
from contextlib import suppress
from typing import NamedTuple

from cgroups import processes
from faultline_common.waiting import attempts
from provision.agent import daemonize
from provision.agent.fault_records import since_boot
from provision.agent.faults.tc import LIMIT

#: Use high queue numbers to avoid the low ones that are common in handwritten rules.
NUMBERS = range(1 << 15, 1 << 16)
#: How many of these numbers to try, in case some are taken.
BIND_TRIES = 20
#: The maximum number of packets to read or release at a time, so that neither task starves.
BATCH = 64
BUFFER_BYTES = 32 << 20
LONGEST_SLEEP_SECONDS = 1.0  # select's timeout does not advance while the machine is suspended
STOP_SECONDS = 20.0  # after this, the daemon is killed and any queued packets are lost
POLL_SECONDS = 0.01

# Socket options that Python does not define.
NETLINK_NETFILTER = 12
SOL_NETLINK = 270
NETLINK_NO_ENOBUFS = 5
SO_RCVBUFFORCE = 33

# Message types.
PACKET = 0x300
VERDICT = 0x301
CONFIG = 0x302

# Message flags.
REQUEST = 1
ACK = 4

# The attributes of a CONFIG message.
COMMAND = 1
PARAMETERS = 2
MAX_LENGTH = 3
MASK = 4
FLAGS = 5

# The attribute of a VERDICT message.
VERDICT_HEADER = 2

# Attribute values.
BIND = b"\1\0\0\0"
COPY_META = b"\0\0\0\0\1"
ACCEPT = b"\0\0\0\1"
FAIL_OPEN = (1).to_bytes(4)  # the flag that accepts packets when the queue is full
GSO = (4).to_bytes(4)  # the flag that keeps large packets whole

# The layout of a message, in bytes.
RECEIVE_BYTES = 4096
HEADER_BYTES = 16
TYPE_OFFSET = 4
PACKET_ID = slice(24, 28)  # the start of a PACKET message's first attribute
ATTRIBUTE_HEADER_BYTES = 4
ALIGNMENT = 4


class Daemon(NamedTuple):
    """The process that delays the packets in a queue. Fault records store it as a list."""

    queue_number: int
    pid: int
    start: int

    def process(self) -> processes.Process:
        return processes.find(self.pid, self.start)


class PacketQueue:
    """An NFQUEUE bound to this process. Methods raise OSError on failure."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
        self.socket.setsockopt(SOL_NETLINK, NETLINK_NO_ENOBUFS, 1)
        for option in (socket.SO_RCVBUF, SO_RCVBUFFORCE):
            with suppress(PermissionError):  # only real root can exceed net.core.rmem_max
                self.socket.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
        self._bind_free_number()

    def _bind_free_number(self) -> None:
        """Claim a queue that no other process is using, and set `self.number` to its number."""
        for number in random.sample(NUMBERS, BIND_TRIES):
            self.number = number
            error_code = self._bind()
            if error_code == 0:
                return
        raise OSError(error_code, os.strerror(error_code))

    def _bind(self) -> int:
        """Try to claim the queue `self.number`. Return an errno value, or 0 on success."""
        settings = {
            COMMAND: BIND,
            PARAMETERS: COPY_META,  # send us only the metadata of each packet
            MASK: GSO,  # which flags to change
            FLAGS: GSO,  # their new values
            MAX_LENGTH: LIMIT.to_bytes(4),
        }
        self.socket.send(self._message(CONFIG, settings, flags=ACK))

        # The acknowledgement starts with a negative errno value, or 0.
        reply = self.socket.recv(RECEIVE_BYTES)
        (status,) = struct.unpack_from("i", reply, HEADER_BYTES)
        return -int(status)

    def arrived(self) -> list[bytes]:
        """Return the IDs of newly queued packets, without blocking."""
        packets: list[bytes] = []
        with suppress(BlockingIOError):
            while len(packets) < BATCH:
                message = self.socket.recv(RECEIVE_BYTES, socket.MSG_DONTWAIT)
                (message_type,) = struct.unpack_from("H", message, TYPE_OFFSET)
                if message_type == PACKET:
                    packets.append(message[PACKET_ID])
        return packets

    def accept(self, packets: list[bytes]) -> None:
        verdicts = [self._message(VERDICT, {VERDICT_HEADER: ACCEPT + packet}) for packet in packets]
        if verdicts:
            self.socket.send(b"".join(verdicts))

    def close(self, held: list[bytes]) -> None:
        """Release all waiting packets, then close the queue.

        The kernel drops any packets that are still in a queue when it closes.
        """
        # Let new packets pass: a queue of length 0 is always full, and FAIL_OPEN then accepts them.
        self.socket.send(self._message(CONFIG, {MASK: FAIL_OPEN, FLAGS: FAIL_OPEN}))
        self.socket.send(self._message(CONFIG, {MAX_LENGTH: (0).to_bytes(4)}))

        for start in range(0, len(held), BATCH):
            self.accept(held[start : start + BATCH])
        while packets := self.arrived():
            self.accept(packets)
        self.socket.close()

    def _message(self, message_type: int, attributes: dict[int, bytes], flags: int = 0) -> bytes:
        """Encode a netlink message about this queue."""
        body = struct.pack("!xxH", self.number)
        for attribute, value in attributes.items():
            attribute_header = struct.pack("HH", ATTRIBUTE_HEADER_BYTES + len(value), attribute)
            padding = bytes(-len(value) % ALIGNMENT)
            body += attribute_header + value + padding

        header = struct.pack("IHH8x", HEADER_BYTES + len(body), message_type, REQUEST | flags)
        return header + body


class HeldPackets:
    """The IDs of the packets that are being delayed, ordered by when they are due."""

    def __init__(self, delay: float, jitter: float) -> None:
        self._delay = delay
        self._jitter = jitter
        self._heap: list[tuple[float, bytes]] = []

    def add(self, packets: list[bytes], now: float) -> None:
        for packet in packets:
            due = now + self._delay + random.uniform(-self._jitter, self._jitter)  # noqa: S311
            heapq.heappush(self._heap, (due, packet))

    def next_due(self) -> float:
        """Return when the next packet is due, or infinity if there are none."""
        if not self._heap:
            return math.inf
        due, _ = self._heap[0]
        return due

    def pop_due(self, now: float) -> list[bytes]:
        """Remove and return up to BATCH packets whose delay is over."""
        packets: list[bytes] = []
        while self.next_due() <= now and len(packets) < BATCH:
            _, packet = heapq.heappop(self._heap)
            packets.append(packet)
        return packets

    def remaining(self) -> list[bytes]:
        return [packet for _, packet in sorted(self._heap)]


def hold(queue: PacketQueue, until: float, delay: float, jitter: float, stop: int) -> None:
    """Delay packets until the deadline passes or the `stop` descriptor becomes readable.

    The deadline, `until`, is in seconds since boot.
    """
    held = HeldPackets(delay, jitter)
    while (now := since_boot()) < until:
        wake_at = min(held.next_due(), until, now + LONGEST_SLEEP_SECONDS)
        timeout = max(0.0, wake_at - now)
        readable, _, _ = select.select([queue.socket.fileno(), stop], [], [], timeout)
        if stop in readable:
            break

        new_packets = queue.arrived()
        now = since_boot()
        held.add(new_packets, now)
        queue.accept(held.pop_due(now))

    queue.close(held.remaining())


def start(seconds: float, delay: float, jitter: float) -> Daemon:
    """Create a packet queue and start a daemon that delays the packets in it.

    The daemon runs for the given number of seconds, or until `stop` is called.
    """
    try:
        queue = PacketQueue()
    except OSError as error:
        raise OSError(
            f"--delay needs NFQUEUE. Try `modprobe nfnetlink_queue` as root. The error was: {error}"
        ) from None

    def main() -> None:
        sigterm_pipe = _readable_on_sigterm()
        with suppress(PermissionError):
            os.nice(-20)  # waiting for a core would add to the delay
        hold(queue, since_boot() + seconds, delay, jitter, stop=sigterm_pipe)

    with queue.socket:
        process = daemonize.start(main, keep=queue.socket.fileno())
    return Daemon(queue.number, process.pid, process.start)


def _readable_on_sigterm() -> int:
    """Return a descriptor that becomes readable when this process receives SIGTERM."""
    read_end, write_end = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(write_end)
    signal.signal(signal.SIGTERM, lambda *_: None)  # only signals with a handler are reported
    return read_end


def stop(daemon: Daemon) -> None:
    """Tell the daemon to release all packets, and wait for it to exit."""
    if not _signal_until_exit(daemon, signal.SIGTERM, STOP_SECONDS):
        _signal_until_exit(daemon, signal.SIGKILL, math.inf)


def _signal_until_exit(daemon: Daemon, number: signal.Signals, seconds: float) -> bool:
    """Keep sending a signal to the daemon. Return True if it exits within `seconds`."""
    for _ in attempts(seconds, POLL_SECONDS):
        process = daemon.process()
        if not process.is_alive:
            return True
        process.send(number)
        process.send(signal.SIGCONT)  # in case it is paused
    return False
