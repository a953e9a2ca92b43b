"""`partition --reset` makes both ends of a link fail at once."""

from __future__ import annotations

import socket

import pytest

from tests.cluster.faults.commands import run
from tests.cluster.faults.network.test_partition import ALL_LINKS, connect_to_redis, unreachable
from tests.cluster.faults.network.wires import (
    PORT,
    assert_open_links,
    assert_reset,
    heal,
    in_host,
    partition,
    tcp_link,
    udp_link,
)
from tests.support.netns import SECONDS

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
BOTH_WAYS = {("h1", "h2"), ("h2", "h1")}


def assert_working(*ends):
    for sender, receiver in (ends, ends[::-1]):
        sender.send(b"x")
        assert receiver.recv(1) == b"x"


def test_both_ends_of_an_idle_connection_are_reset_and_new_connections_are_refused(cluster):
    with tcp_link(cluster, "h1", "h2") as cut, tcp_link(cluster, "h1", "h3") as other:
        answer = partition(cluster, between=("h1", "h2"), reset=True)
        assert_reset(*cut)
        assert_working(*other)
    for link in BOTH_WAYS:
        with pytest.raises(ConnectionRefusedError):
            connect_to_redis(cluster, *link)
        with udp_link(cluster, *link) as (sender, _):
            sender.settimeout(SECONDS)
            sender.send(b"x")
            with pytest.raises(ConnectionRefusedError):
                sender.recv(1)
    assert unreachable(answer["reachability"]) == BOTH_WAYS
    assert "resetting connections with h2" in answer["faults"][0]["text"]
    assert heal(cluster)["reachable"]


@pytest.mark.parametrize("shape", ["between", "links"])
def test_an_idle_connection_is_reset_behind_a_stateful_firewall(hosts, shape):
    for hook in ("INPUT", "OUTPUT"):
        hosts.shell("h1", f"iptables -w -A {hook} -m conntrack --ctstate INVALID -j DROP")
    client, _ = hosts.connect()
    hosts.partition(**{shape: "h1:h2"}, reset=True)
    assert_reset(client)


def test_a_one_way_reset_refuses_tcp_in_both_directions_but_udp_in_one(cluster):
    partition(cluster, one_way="h1:h2", reset=True, unmeasured=True)
    with pytest.raises(ConnectionRefusedError):
        connect_to_redis(cluster, "h2", "h1")
    assert_open_links(cluster, ALL_LINKS - {("h1", "h2")})
    heal(cluster)


def test_a_reset_affects_only_the_specified_ports(cluster):
    with tcp_link(cluster, "h1", "h2", PORT) as cut, tcp_link(cluster, "h1", "h2") as other:
        measured = partition(cluster, between="h1:h2", port=PORT, reset=True)["reachability"]
        assert_reset(*cut)
        assert_working(*other)
    # Nothing listens on the port, so every host refuses. Only the fault's refusals count as a cut.
    assert (measured["h1"][f"h2:{PORT}"], measured["h1"][f"h3:{PORT}"]) == (False, True)
    heal(cluster)


def test_resetting_a_redis_link_leaves_the_connections_of_other_users_intact(cluster):
    redis = cluster.inventory.host("h2").address, cluster.inventory.redis.port
    with in_host(cluster, "h1"), socket.create_connection(redis, SECONDS) as as_root:
        answer = partition(cluster, links="h1:h2", reset=True)
        as_root.send(b"PING\r\n")
        assert as_root.recv(1)
    assert unreachable(answer["reachability"]) == {("h1", "h2")}
    heal(cluster)


def test_a_reset_is_not_mistaken_for_a_stopped_redis_or_for_a_delay_without_effect(cluster):
    partition(cluster, between="h1:h2", reset=True, unmeasured=True)
    times = partition(cluster, between="h1:h2", delay="200ms")["round_trip_ms"]
    assert times["h1"]["h2"] is None
    assert "Redis is not running" not in str(heal(cluster, only="partition-000000", code=1))
    assert run(cluster, "heal --all")["reachable"]
