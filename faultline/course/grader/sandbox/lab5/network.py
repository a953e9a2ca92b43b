"""Connect hosts to a bridge in the sandbox's own network namespace, and partition them."""

from __future__ import annotations

import ctypes
import os
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager

import psutil

from faultline.cluster.faults.network.topology import Cuts
from provision.agent.faults import iptables
from provision.agent.system_commands import run

ADDRESSES = {"h1": "198.18.0.1", "h2": "198.18.0.2", "h3": "198.18.0.3"}
#: The grader's address. No partition affects its traffic.
SWITCH = "198.18.0.254"
#: The cluster and fault that the iptables chains are named after.
CLUSTER_NAME = "lab"
FAULT_ID = "partition-000000"

LIBC = ctypes.CDLL(None, use_errno=True)
#: The flags of unshare(2) for a new network stack, and for a new host name.
CLONE_NEWNET = 0x40000000
CLONE_NEWUTS = 0x04000000


class Namespaces:
    """The namespaces that give this thread its network and host name. This keeps them alive."""

    def __init__(self) -> None:
        self._network = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self._host_name = os.open("/proc/thread-self/ns/uts", os.O_RDONLY)

    @property
    def network_path(self) -> str:
        """A path by which other programs can refer to the network namespace."""
        return f"/proc/{os.getpid()}/fd/{self._network}"

    def enter(self) -> None:
        _check(LIBC.setns(self._network, CLONE_NEWNET))
        _check(LIBC.setns(self._host_name, CLONE_NEWUTS))


class Network:
    """Creates the hosts. A partition heals automatically after ``max_partition_seconds``."""

    def __init__(self, max_partition_seconds: float) -> None:
        self._max_partition_seconds = max_partition_seconds
        self._rules: dict[str, list[iptables.Rule]] = {}
        #: The links that are cut, as (sender, receiver) pairs.
        self.cuts: Cuts = frozenset()

        # Without root, we could not return to a namespace that bwrap created, so make our own.
        _check(LIBC.unshare(CLONE_NEWUTS))
        self._switch = Namespaces()
        _ip("link add br0 type bridge", f"addr add {SWITCH}/24 dev br0", "link set br0 up")
        self._hosts = {host: self._create_host(host) for host in ADDRESSES}

    def _create_host(self, host: str) -> Namespaces:
        _check(LIBC.unshare(CLONE_NEWNET | CLONE_NEWUTS))
        namespaces = Namespaces()
        socket.sethostname(host)
        _ip(
            f"link add eth0 type veth peer name {host} netns {self._switch.network_path}",
            f"addr add {ADDRESSES[host]}/24 dev eth0",
            "link set eth0 up",
            "link set lo up",
        )

        self._switch.enter()
        _ip(f"link set {host} master br0 up")
        return namespaces

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Make the programs that a `with` block starts run on a host."""
        self._hosts[host].enter()
        try:
            yield
        finally:
            self._switch.enter()

    def cut(self, cuts: Cuts) -> None:
        """Drop the packets for each (sender, receiver) pair, as `fab partition` does."""
        self.cuts = cuts
        for sender, receiver in sorted(cuts):
            self._plan_rule(receiver, "INPUT", f"-s {ADDRESSES[sender]} -j DROP")
        self._apply_rules()

    def refuse(self, cuts: Cuts) -> None:
        """Like `cut`, but reset each sender's connections, so that it need not wait to find out."""
        self.cuts = cuts
        for sender, receiver in sorted(cuts):
            match = f"-d {ADDRESSES[receiver]}"
            self._plan_rule(sender, "OUTPUT", f"{match} -p tcp -j REJECT --reject-with tcp-reset")
            self._plan_rule(sender, "OUTPUT", f"{match} -j DROP")
        self._apply_rules()

    def _plan_rule(self, host: str, hook: str, text: str) -> None:
        rule = iptables.Rule(table="filter", hook=hook, text=text)
        self._rules.setdefault(host, []).append(rule)

    def _apply_rules(self) -> None:
        until = time.time() + self._max_partition_seconds
        for host, rules in self._rules.items():
            with self.inside(host):
                iptables.add(CLUSTER_NAME, FAULT_ID, rules, until)

    def heal(self) -> None:
        for host, rules in self._rules.items():
            with self.inside(host):
                iptables.remove(CLUSTER_NAME, FAULT_ID, rules)
        self._rules = {}
        self.cuts = frozenset()

    def unreachable_peers(self, host: str) -> list[str]:
        """Return the hosts whose link with ``host`` is cut in either direction."""
        return [
            peer for peer in ADDRESSES if (host, peer) in self.cuts or (peer, host) in self.cuts
        ]

    def traffic(self) -> int:
        """Return how many bytes the hosts have sent to the bridge so far, including packet headers.

        This covers every process and server, and counts each packet once. A worker that polls its
        own host's server does not use the bridge.
        """
        ports = psutil.net_io_counters(pernic=True)
        return sum(ports[host].bytes_recv for host in ADDRESSES)

    def open_connections(self) -> set[str]:
        """Return the local address and port of each connection that is open on any host."""
        connections = []
        for host in ADDRESSES:
            with self.inside(host):
                # /proc/net follows the main thread, which is the only one that enters a host.
                connections += psutil.net_connections("tcp4")

        return {
            f"{connection.laddr.ip}:{connection.laddr.port}"
            for connection in connections
            if connection.laddr and connection.status == psutil.CONN_ESTABLISHED
        }


def _check(status: int) -> None:
    if status != 0:
        error_number = ctypes.get_errno()
        raise OSError(error_number, os.strerror(error_number), "network namespace")


def _ip(*commands: str) -> None:
    run("ip", "-batch", "-", stdin="".join(f"{command}\n" for command in commands))
