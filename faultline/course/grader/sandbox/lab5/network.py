"""Connect hosts to a bridge in the sandbox's own network namespace, and partition them."""

from __future__ import annotations

import ctypes
import os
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
FAULT = ("lab", "partition-000000")
LIBC, CLONE_NEWNET = ctypes.CDLL(None, use_errno=True), 0x40000000


class Network:
    """The hosts' network namespaces. ``cuts`` holds the cut links, which heal after ``seconds``."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self.cuts: Cuts = frozenset()
        self._rules: dict[str, list[iptables.Rule]] = {}
        self._switch = _current_namespace()
        self._namespaces: dict[str, int] = {}
        switch = f"/proc/{os.getpid()}/fd/{self._switch}"
        _ip("link add br0 type bridge", f"addr add {SWITCH}/24 dev br0", "link set br0 up")
        for host, address in ADDRESSES.items():
            _check(LIBC.unshare(CLONE_NEWNET))
            self._namespaces[host] = _current_namespace()
            _ip(
                f"link add eth0 type veth peer name {host} netns {switch}",
                f"addr add {address}/24 dev eth0",
                "link set eth0 up",
                "link set lo up",
            )
            _check(LIBC.setns(self._switch, CLONE_NEWNET))
            _ip(f"link set {host} master br0 up")

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Make the programs that a `with` block starts run on a host."""
        _check(LIBC.setns(self._namespaces[host], CLONE_NEWNET))
        try:
            yield
        finally:
            _check(LIBC.setns(self._switch, CLONE_NEWNET))

    def cut(self, cuts: Cuts) -> None:
        """Drop the packets for each (sender, receiver) pair, as `fab partition` does."""
        self.cuts = cuts
        for sender, receiver in sorted(cuts):
            rule = iptables.Rule(
                table="filter", hook="INPUT", text=f"-s {ADDRESSES[sender]} -j DROP"
            )
            self._rules.setdefault(receiver, []).append(rule)
        for host, rules in self._rules.items():
            with self.inside(host):
                iptables.add(*FAULT, rules, time.time() + self._seconds)

    def heal(self) -> None:
        for host, rules in self._rules.items():
            with self.inside(host):
                iptables.remove(*FAULT, rules)
        self.cuts, self._rules = frozenset(), {}

    def traffic(self) -> int:
        """Return how many bytes the hosts have sent to the bridge so far, including packet headers.

        This covers every process and server, and counts each packet once. A worker that polls its
        own host's server does not use the bridge.
        """
        ports = psutil.net_io_counters(pernic=True)
        return sum(ports[host].bytes_recv for host in ADDRESSES)

    def open_connections(self, host: str) -> set[str]:
        """Return the local address and port of each connection that is open on a host."""
        with self.inside(host):
            # /proc/net follows the main thread, which is the only one that enters a host.
            found = psutil.net_connections("tcp4")
        return {
            f"{one.laddr.ip}:{one.laddr.port}"
            for one in found
            if one.laddr and one.status == psutil.CONN_ESTABLISHED
        }


def _current_namespace() -> int:
    """Return a file descriptor for this thread's network namespace, which also keeps it alive."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def _check(status: int) -> None:
    if status != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "network namespace")


def _ip(*lines: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join([*lines, ""]))
