"""`partition --reset` makes both ends of a link fail at once."""

from __future__ import annotations

import socket
from contextlib import contextmanager

import pytest

from tests.faults.network.test_partition import connect_to_redis, unreachable
from tests.faults.network.wires import (
    heal,
    in_host,
    partition,
    udp_link,
)
from tests.netns import SECONDS

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]


@contextmanager
def tcp_link(cluster, source, destination, port=0, address=""):
    """Yield the client's and the server's end of a new connection."""
    with in_host(cluster, destination):  # an IPv6 socket, so that IPv4 peers get mapped addresses
        server = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    target = address or cluster.inventory.host(destination).address, server.getsockname()[1]
    with server, in_host(cluster, source):
        client, accepted = socket.create_connection(target, SECONDS), server.accept()[0]
    with client, accepted:
        accepted.settimeout(SECONDS)
        yield client, accepted


def assert_reset(ends):
    for end in ends:
        with pytest.raises(ConnectionResetError):
            end.recv(1)


def assert_working(ends):
    for sender, receiver in (ends, ends[::-1]):
        sender.send(b"x")
        assert receiver.recv(1) == b"x"


def test_both_ends_of_an_idle_connection_are_reset_and_new_connections_are_refused(cluster):
    with tcp_link(cluster, "h1", "h2") as cut, tcp_link(cluster, "h1", "h3") as other:
        answer = partition(cluster, between=("h1", "h2"), reset=True)
        assert_reset(cut)
        assert_working(other)
    for link in (blocked := {("h1", "h2"), ("h2", "h1")}):
        with pytest.raises(ConnectionRefusedError):
            connect_to_redis(cluster, *link)
        with udp_link(cluster, *link) as (sender, _), pytest.raises(ConnectionRefusedError):
            sender.settimeout(SECONDS), sender.send(b"x"), sender.recv(1)
    assert unreachable(answer["reachability"]) == blocked
    assert "resetting connections with h2" in answer["faults"][0]["text"]
    assert heal(cluster)["reachable"]
