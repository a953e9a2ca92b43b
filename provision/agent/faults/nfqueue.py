"""Delay incoming packets with NFQUEUE on kernels that do not have netem.

The packets stay in the kernel, and only their IDs are sent to us over netlink (see
linux/netfilter/nfnetlink_queue.h). As with netem, each packet's delay is drawn uniformly from the
configured delay plus or minus the jitter. Also as with netem, packets that do not fit in the queue
are dropped, so that none can arrive early.
"""

import heapq
import os
import random
import select
import signal
import socket
import struct
import time
from contextlib import suppress

from cgroups import processes
from provision.agent.fault_records import since_boot
from provision.agent.faults import daemonize
from provision.agent.faults.tc import LIMIT

#: Use high queue numbers to avoid the low ones that are common in handwritten rules.
NUMBERS = range(1 << 15, 1 << 16)
#: The maximum number of packets to read or release at a time, so that neither task starves.
BATCH = 64
BUFFER_BYTES = 32 << 20
LONGEST_SLEEP_SECONDS = 1.0  # select's timeout does not advance while the machine is suspended
STOP_SECONDS = 20.0  # after this, the daemon is killed and any queued packets are lost

NETLINK_NETFILTER, SOL_NETLINK, NETLINK_NO_ENOBUFS, SO_RCVBUFFORCE = 12, 270, 5, 33
PACKET, VERDICT, CONFIG = 0x300, 0x301, 0x302  # message types
REQUEST, ACK = 1, 4  # message flags
COMMAND, PARAMETERS, MAX_LENGTH, MASK, FLAGS = 1, 2, 3, 4, 5  # attributes of CONFIG
VERDICT_HEADER = 2  # the attribute of VERDICT
BIND, COPY_META, ACCEPT = b"\1\0\0\0", b"\0\0\0\0\1", b"\0\0\0\1"
FAIL_OPEN, GSO = 1, 4  # queue flags: accept packets when full; keep large packets whole


class PacketQueue:
    """An NFQUEUE bound to this process. Methods raise OSError on failure."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
        self.socket.setsockopt(SOL_NETLINK, NETLINK_NO_ENOBUFS, 1)
        for option in (socket.SO_RCVBUF, SO_RCVBUFFORCE):
            with suppress(PermissionError):  # only real root can exceed net.core.rmem_max
                self.socket.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
        flags = GSO.to_bytes(4)
        settings = {COMMAND: BIND, PARAMETERS: COPY_META, MASK: flags, FLAGS: flags}
        for self.number in random.sample(NUMBERS, 20):  # until one is free
            self.socket.send(self._message(CONFIG, settings | {MAX_LENGTH: LIMIT.to_bytes(4)}, ACK))
            if not (error := -struct.unpack_from("i", self.socket.recv(4096), 16)[0]):
                return
        raise OSError(error, os.strerror(error))

    def arrived(self) -> list[bytes]:
        """Return the IDs of newly queued packets, without blocking."""
        packets: list[bytes] = []
        with suppress(BlockingIOError):
            while len(packets) < BATCH:
                message = self.socket.recv(4096, socket.MSG_DONTWAIT)
                if struct.unpack_from("H", message, 4)[0] == PACKET:
                    packets.append(message[24:28])  # the start of its first attribute
        return packets

    def accept(self, packets: list[bytes]) -> None:
        if packets:
            verdicts = (self._message(VERDICT, {VERDICT_HEADER: ACCEPT + one}) for one in packets)
            self.socket.send(b"".join(verdicts))

    def close(self, held: list[bytes]) -> None:
        """Release all waiting packets, then close the queue.

        The kernel drops any packets that are still in a queue when it closes.
        """
        flag = FAIL_OPEN.to_bytes(4)  # with a length of 0, this lets new packets pass
        self.socket.send(self._message(CONFIG, {MASK: flag, FLAGS: flag}))
        self.socket.send(self._message(CONFIG, {MAX_LENGTH: bytes(4)}))
        for start in range(0, len(held), BATCH):
            self.accept(held[start : start + BATCH])
        while packets := self.arrived():
            self.accept(packets)
        self.socket.close()

    def _message(self, kind: int, attributes: dict[int, bytes], flags: int = 0) -> bytes:
        body = struct.pack("!xxH", self.number)
        for name, value in attributes.items():
            body += struct.pack("HH", 4 + len(value), name) + value + bytes(-len(value) % 4)
        return struct.pack("IHH8x", 16 + len(body), kind, REQUEST | flags) + body


def hold(queue: PacketQueue, until: float, delay: float, jitter: float, stop: int) -> None:
    """Delay packets until the deadline passes or the `stop` descriptor becomes readable.

    The deadline, `until`, is in seconds since boot.
    """
    held: list[tuple[float, bytes]] = []  # a heap ordered by release time
    while (now := since_boot()) < until:
        wait = min(held[0][0] if held else until, until, now + LONGEST_SLEEP_SECONDS) - now
        if stop in select.select([queue.socket.fileno(), stop], [], [], max(0.0, wait))[0]:
            break
        packets, now = queue.arrived(), since_boot()
        for packet in packets:
            due = now + delay + random.uniform(-jitter, jitter)  # noqa: S311 - not secret
            heapq.heappush(held, (due, packet))
        ready: list[bytes] = []
        while held and held[0][0] <= now and len(ready) < BATCH:
            ready.append(heapq.heappop(held)[1])
        queue.accept(ready)
    queue.close([packet for _, packet in sorted(held)])


def start(seconds: float, delay: float, jitter: float) -> list[int]:
    """Create a packet queue and start a daemon that delays the packets in it.

    The daemon runs for the given number of seconds, or until `stop` is called. Return the queue
    number and the daemon's PID and start time.
    """
    try:
        queue = PacketQueue()
    except OSError as error:
        raise OSError(
            f"--delay needs NFQUEUE. Try `modprobe nfnetlink_queue` as root. The error was: {error}"
        ) from None

    def main() -> None:
        stopped, signalled = os.pipe2(os.O_NONBLOCK)
        signal.set_wakeup_fd(signalled)
        signal.signal(signal.SIGTERM, lambda *_: None)
        with suppress(PermissionError):
            os.nice(-20)  # waiting for a core would add to the delay
        hold(queue, since_boot() + seconds, delay, jitter, stopped)

    with queue.socket:
        process = daemonize.start(main, keep=queue.socket.fileno())
    return [queue.number, process.pid, process.start]


def stop(pid: int, start: int) -> None:
    """Tell the daemon to release all packets, and wait for it to exit."""
    deadline = time.monotonic() + STOP_SECONDS
    while (process := processes.find(pid, start)).is_alive:
        process.send(signal.SIGTERM if time.monotonic() < deadline else signal.SIGKILL)
        process.send(signal.SIGCONT)
        time.sleep(0.01)
