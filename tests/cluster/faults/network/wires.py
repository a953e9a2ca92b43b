"""Helpers that send packets between hosts, inspect firewalls, and start or heal partitions."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import permutations
from typing import Any

import pytest

import faultline
from tests.end_to_end.support import host_names, inside
from tests.support.netns import SECONDS, TestCluster, poll

#: A port that no program uses. Each host has its own namespace, so tests cannot collide on it.
#: Below the ephemeral range, so that no outgoing connection can be using it.
PORT = 20404
#: How long to listen for a packet that should not arrive. If the wait is too short, a test may
#: miss a bug, but it cannot fail spuriously.
SILENCE_SECONDS = 0.1


def in_host(cluster: TestCluster, host: str):
    """Return a context manager within which new sockets belong to a host's network."""
    return inside(cluster.inventory.namespace(cluster.inventory.host(host)))


@contextmanager
def udp_link(
    cluster: TestCluster, source: str, destination: str, port: int = PORT
) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield a (sender, receiver) pair of UDP sockets on two hosts. Port 0 means any free port."""
    with in_host(cluster, source):
        sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with in_host(cluster, destination):
        receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with sender, receiver:
        receiver.bind((cluster.inventory.host(destination).address, port))
        receiver.settimeout(SECONDS)
        sender.connect(receiver.getsockname())
        yield sender, receiver


@contextmanager
def tcp_link(
    cluster: TestCluster, source: str, destination: str, port: int = 0, address: str = ""
) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield the client's and the server's end of a new TCP connection between two hosts."""
    with in_host(cluster, destination):
        server = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    target = address or cluster.inventory.host(destination).address, server.getsockname()[1]
    with server, in_host(cluster, source):
        client, accepted = socket.create_connection(target, SECONDS), server.accept()[0]
    with client, accepted:
        accepted.settimeout(SECONDS)
        yield client, accepted


def assert_reset(*ends: socket.socket) -> None:
    for end in ends:
        with pytest.raises(ConnectionResetError):
            end.recv(1)


def assert_open_links(cluster: TestCluster, expected: set[tuple[str, str]]) -> None:
    """Check that packets to PORT arrive for exactly these (source, destination) pairs.

    The packets are UDP datagrams, so each direction is tested independently.
    """
    hosts, receivers, senders, arrived = host_names(cluster), {}, {}, set()
    with ExitStack() as stack:
        for host in hosts:
            with in_host(cluster, host):
                senders[host] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                receiver = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            receiver.bind((cluster.inventory.host(host).address, PORT))
            receivers[receiver] = host

        def send_on_all_links():
            for source, destination in permutations(hosts, 2):
                address = cluster.inventory.host(destination).address
                senders[source].sendto(source.encode(), (address, PORT))
            while ready := select.select(receivers, [], [], SILENCE_SECONDS)[0]:
                arrived.update((one.recv(64).decode(), receivers[one]) for one in ready)
            return arrived

        poll(lambda: send_on_all_links() >= expected)
    assert arrived == expected


def rules(cluster: TestCluster, host: str) -> str:
    """Return all of a host's firewall rules and tc queues."""
    command = """
        for table in filter mangle security; do
            iptables -w -t $table -S
            ip6tables -w -t $table -S
        done
        tc qdisc show
    """
    return cluster.connector(host).run(command).stdout


def all_rules(cluster: TestCluster) -> dict[str, str]:
    return {host.name: rules(cluster, host.name) for host in cluster.inventory.hosts}


def partition(cluster: TestCluster, code: int = 0, **shape: Any) -> dict[str, Any]:
    """Start a partition that outlasts any test. The command must exit with ``code``."""
    return _answer(
        partial(faultline.Cluster(cluster.path).partition, **{"for_": 600, **shape}), code
    )


def heal(cluster: TestCluster, only: str | None = None, code: int = 0) -> dict[str, Any]:
    return _answer(partial(faultline.Cluster(cluster.path).heal, only=only), code)


def _answer(command: Callable[[], Any], code: int) -> dict[str, Any]:
    if not code:
        return dict(command())
    with pytest.raises(faultline.Error) as failed:
        command()
    assert failed.value.exit_code == code
    return failed.value.answer
