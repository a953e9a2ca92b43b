"""What crosses each kind of network fault, and when, as measured at the receiver.

A busy machine can only make data late, so the tests check that none arrives early.
"""

import math
import select
import socket
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass

import pytest

from tests.cluster.faults.network.bare_hosts import SERVER, WORKER
from tests.support.netns import SECONDS, poll

pytestmark = pytest.mark.cluster

#: This fits in a single offloaded packet.
LARGE = 60_000
#: Long enough for TCP to retransmit twice.
WATCH_SECONDS = 0.8
#: What a limit of 2 Mbit/s may send at once.
BURST_BYTES = 2500


@dataclass
class Promise:
    """A fault's options, and the delay and bandwidth that they promise."""

    options: dict
    delay: float = 0
    bytes_per_second: float = math.inf

    @property
    def blocks(self):
        return self.delay == math.inf

    def earliest_arrival(self, size):
        return self.delay + max(0, size - BURST_BYTES) / self.bytes_per_second


def blocked(**options):
    return Promise(options, delay=math.inf)


ONE_WAY = {"one_way": "h1:h2"}
PROMISES = {
    "isolate": blocked(isolate="h2"),
    "one-way": blocked(**ONE_WAY),
    "port": blocked(**ONE_WAY, port=SERVER[1]),
    "total-loss": blocked(**ONE_WAY, loss=100),
    "reset": blocked(**ONE_WAY, reset=True),
    "links": blocked(links="h1:h2"),
    "links-total-loss": blocked(links="h1:h2", loss=100),
    "links-reset": blocked(links="h1:h2", reset=True),
    "loss": Promise(ONE_WAY | {"loss": 2}),
    "delay": Promise(ONE_WAY | {"delay": 0.1}, delay=0.1),
    "jitter": Promise(ONE_WAY | {"delay": 0.1, "jitter": 0.04}, delay=0.06),
    "rate": Promise(ONE_WAY | {"rate": "2mbit"}, bytes_per_second=250_000),
    "rate-and-delay": Promise(ONE_WAY | {"rate": "2mbit", "delay": 0.1}, 0.1, 250_000),
}


class Receivers:
    """Reads from h2's ends of the connections, and records when the data arrives."""

    def __init__(self, hosts, connections):
        self._hosts = hosts
        self._names = {receiver: name for name, (_, receiver) in connections.items()}
        self._started = time.monotonic()
        #: The number of bytes that have arrived on each connection.
        self.sizes = {}
        #: Pairs of the elapsed time and the total number of bytes by that time.
        self.progress = []

    def read(self, seconds, until=None):
        """Read for a number of seconds, or until the sizes in ``until`` have arrived."""
        deadline = time.monotonic() + seconds
        while self.sizes != until and (remaining := deadline - time.monotonic()) > 0:
            ready, _, _ = select.select([self._hosts.server, *self._names], [], [], remaining)
            for receiver in ready:
                if receiver is self._hosts.server:
                    self._names[self._hosts.accept()] = "new"
                    self._record("new", 0)
                else:
                    self._receive(receiver)

    def _receive(self, receiver):
        try:
            data = receiver.recv(LARGE)
        except ConnectionResetError:
            del self._names[receiver]
            return
        self._record(self._names[receiver], len(data))  # even an end of file has crossed the link
        if not data:
            del self._names[receiver]

    def _record(self, name, size):
        self.sizes[name] = self.sizes.get(name, 0) + size
        self.progress.append((time.monotonic() - self._started, sum(self.sizes.values())))


def warm_connection(hosts):
    """Return a connection whose window has grown enough to send a large message at once."""
    sender, receiver = hosts.connect()
    with receiver.makefile("rb") as stream:
        for _ in range(20):
            sender.sendall(bytes(LARGE))
            stream.read(LARGE)
    return sender, receiver


def kill_owner(sender):
    """Hand a socket over to a new process, and kill that process."""
    with subprocess.Popen(["sleep", "600"], stdout=sender) as owner:
        sender.close()
        owner.kill()


@pytest.mark.parametrize("kind", PROMISES)
def test_no_data_arrives_earlier_than_a_fault_allows(hosts, kind):
    promise = PROMISES[kind]
    sizes = {"large": LARGE, "small": 10, "closed": LARGE, "killed": LARGE}
    connections = {name: warm_connection(hosts) for name in sizes}
    senders = {name: sender for name, (sender, _) in connections.items()}
    newcomer = hosts.socket("h1", WORKER)
    newcomer.setblocking(False)
    hosts.partition(**promise.options)

    receivers = Receivers(hosts, connections)
    for name, size in sizes.items():
        with suppress(ConnectionError):  # with --reset
            senders[name].sendall(bytes(size))
    senders["closed"].close()
    kill_owner(senders["killed"])
    newcomer.connect_ex(SERVER)
    everything = sizes | {"new": 0}

    if promise.blocks:
        receivers.read(WATCH_SECONDS)
        assert receivers.sizes == {}
    else:
        receivers.read(SECONDS, until=everything)
        assert receivers.sizes == everything
        for elapsed, size in receivers.progress:
            assert elapsed >= promise.earliest_arrival(size)
    assert hosts.check() == []


def fill_and_close(sender):
    """Leave a closed socket with data that the receiver has no room for. Return its total size."""
    size = 0
    sender.setblocking(False)
    with suppress(BlockingIOError):
        while True:
            size += sender.send(bytes(LARGE))
    sender.close()
    return size


def test_a_cut_link_holds_back_the_data_of_a_worker_that_has_already_exited(hosts):
    sender, receiver = hosts.connect()
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, LARGE)
    size = fill_and_close(sender)
    hosts.partition(links="h1:h2")
    delivered = len(receiver.recv(size, socket.MSG_PEEK))

    receivers = Receivers(hosts, {"closed": (sender, receiver)})
    receivers.read(SECONDS, until={"closed": delivered})
    receivers.read(WATCH_SECONDS)
    assert receivers.sizes["closed"] == delivered < size

    hosts.heal()
    receivers.read(SECONDS, until={"closed": size})
    assert receivers.sizes["closed"] == size


def test_a_cut_link_does_not_reveal_that_a_worker_was_killed(hosts):
    """The kernel answers for a socket that no longer exists with a reset, which has no owner."""
    sender, receiver = hosts.connect()
    hosts.partition(links="h1:h2")
    kill_owner(sender)
    receiver.send(b"reply")
    receiver.settimeout(WATCH_SECONDS)
    with pytest.raises(TimeoutError):
        receiver.recv(1)


@pytest.mark.parametrize("reset", [False, True])
def test_a_cut_link_delivers_the_data_of_other_users_after_they_close_their_sockets(hosts, reset):
    connections = {"established": hosts.connect("root")}
    hosts.partition(links="h1:h2", reset=reset)
    connections["later"] = hosts.connect("daemon")
    sizes = {name: fill_and_close(sender) for name, (sender, _) in connections.items()}

    receivers = Receivers(hosts, connections)
    receivers.read(SECONDS, until=sizes)
    assert receivers.sizes == sizes
    assert hosts.check() == []


@pytest.mark.parametrize("rate", ["1kbit", "999999gbit"])
def test_any_rate_limit_lets_a_jumbo_frame_through(hosts, rate):
    hosts.shell("h1", "ip link set eth0 mtu 9000")
    hosts.partition(**ONE_WAY, rate=rate)
    hosts.socket("h1", kind=socket.SOCK_DGRAM).sendto(bytes(8972), SERVER)
    poll(lambda: "Sent 9014 bytes" in hosts.shell("h1", "tc -s class show dev eth0"))
