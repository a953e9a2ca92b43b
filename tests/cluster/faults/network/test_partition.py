"""Partitions on three real hosts block exactly the requested traffic, and heal completely."""

from __future__ import annotations

import re
import select
import socket
import time
from itertools import product
from unittest.mock import Mock

import pytest

import faultline
from faultline.cluster.faults.network import blocked_links, reachability, topology
from provision.agent.faults.engine import ListFaults
from tests.cluster.faults.commands import errors_of, kill_controller, run
from tests.cluster.faults.network.wires import (
    PORT,
    SILENCE_SECONDS,
    assert_open_links,
    heal,
    in_host,
    partition,
    rules,
    udp_link,
)
from tests.cluster.faults.worker import records, timers
from tests.support.netns import SECONDS, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
HOSTS = ("h1", "h2", "h3")
ALL_LINKS = set(topology.pairs(HOSTS))


def unreachable(table):
    """Return the (source, destination) pairs that a reachability table shows as blocked."""
    return {(a, b) for a, b in product(HOSTS, HOSTS) if not table[a][b]}


def blocked_addresses(cluster, host):
    """Return the addresses for which `fab status` accepts a quick probe's silence."""
    (fault,) = ListFaults().run(str(cluster.folder(host)))
    return fault.blocks


def connect_to_redis(cluster, source, destination):
    """Open a TCP connection as root, rather than as the workers' user."""
    address = cluster.inventory.host(destination).address, cluster.inventory.redis.port
    with in_host(cluster, source):
        socket.create_connection(address, SECONDS).close()


def test_a_one_way_partition_blocks_only_the_named_directions(cluster):
    cuts = frozenset({("h1", "h2"), ("h2", "h3"), ("h3", "h1")})
    answer = partition(cluster, one_way=cuts)
    assert {(a, b) for a, b in answer["cuts"]} == cuts
    assert_open_links(cluster, ALL_LINKS - cuts)
    # A connection needs both directions, so no two hosts can connect.
    assert unreachable(answer["reachability"]) == ALL_LINKS
    assert blocked_addresses(cluster, "h2") == [cluster.inventory.host("h1").address]

    healed = heal(cluster)
    assert {one["id"] for one in healed["healed"]} == {answer["id"]}
    assert healed["reachable"]
    assert_open_links(cluster, ALL_LINKS)


def test_blocking_a_redis_link_affects_only_the_connections_of_workers(cluster):
    blocked = {("h1", "h1"), ("h1", "h3")}
    assert unreachable(partition(cluster, links="h1:h1,h1:h3")["reachability"]) == blocked
    assert_open_links(cluster, ALL_LINKS)
    for source, destination in blocked:
        connect_to_redis(cluster, source, destination)
    # `status` connects as the workers' user, so it cannot read h1's replica and exits with code 1.
    assert unreachable(run(cluster, "status", code=1)["reachability"]) == blocked
    heal(cluster)


def test_a_partition_blocks_only_the_specified_ports(cluster):
    answer = partition(cluster, one_way="h1:h2", port=[PORT, 9])
    assert f"no packets on ports 9, {PORT} from h1" in answer["faults"][0]["text"]
    assert_open_links(cluster, ALL_LINKS - {("h1", "h2")})
    connect_to_redis(cluster, "h1", "h2")
    connect_to_redis(cluster, "h2", "h1")
    # Nothing listens on the port, so a refused connection counts as reaching the host.
    measured = answer["reachability"]
    assert not measured["h1"][f"h2:{PORT}"]
    assert not measured["h2"][f"h1:{PORT}"], "replies from the port must be dropped too"
    assert measured["h3"][f"h1:{PORT}"]

    healed = heal(cluster)
    assert healed["reachable"]
    assert healed["reachability"]["h1"][f"h2:{PORT}"]


@pytest.mark.parametrize("hides_probes", [False, True])
def test_a_link_is_only_measured_again_if_its_drops_prove_nothing(
    cluster, monkeypatch, hides_probes
):
    """Neither round of probes may count as traffic. A firewall on h1 can hide them from h2."""
    measure = Mock(wraps=reachability.measure)
    monkeypatch.setattr(reachability, "measure", measure)
    monkeypatch.setattr(blocked_links, "warn_about_closed_ports", Mock())
    action = "DROP" if hides_probes else "ACCEPT"
    rule = f"OUTPUT -d {cluster.inventory.host('h2').address} -j {action}"
    api = faultline.Cluster(cluster.path)

    cluster.connector("h1").run(f"iptables -w -A {rule}")
    try:
        fault = api.partition(one_way="h1:h2,h1:h3", port=PORT, for_=600)
    finally:
        cluster.connector("h1").run(f"iptables -w -D {rule}")
    assert measure.call_count == (2 if hides_probes else 1)
    assert not fault["reachability"]["h1"][f"h3:{PORT}"]

    fault.end()
    logged = [entry for entry in api.faults()["faults"] if entry["id"] == fault["id"]]
    assert [entry["packets"] for entry in logged] == [0, 0]


def test_overlapping_partitions_heal_independently(cluster):
    first = partition(cluster, isolate="h1", unmeasured=True)["id"]
    second = partition(cluster, one_way="h1:h2,h2:h3", unmeasured=True)["id"]
    assert_open_links(cluster, {("h3", "h2")})
    answer = heal(cluster, only=first, code=1)
    assert {one["id"] for one in answer["healed"]} == {first}
    assert not answer["reachable"]
    assert_open_links(cluster, ALL_LINKS - {("h1", "h2"), ("h2", "h3")})
    assert heal(cluster, only=second)["reachable"]
    assert heal(cluster, only=second)["healed"] == []


def count_delivered(cluster, source, destination, batches=4):
    """Send 100 datagrams per batch, and return how many arrive."""
    delivered = 0
    with udp_link(cluster, source, destination) as (sender, receiver):
        for _ in range(batches):  # a socket's buffer holds only one batch
            for _ in range(100):
                sender.send(b"x")
            while select.select([receiver], [], [], SILENCE_SECONDS)[0]:
                delivered += len(receiver.recv(8))
    return delivered


def assert_lossless(cluster, source, destination):
    with udp_link(cluster, source, destination) as (sender, receiver):
        for _ in range(400):
            sender.send(b"x")
            assert receiver.recv(8) == b"x"


def test_a_lossy_link_drops_a_fraction_of_the_packets_in_one_direction(cluster):
    partition(cluster, one_way="h1:h2", loss="60")
    assert blocked_addresses(cluster, "h2") == []
    assert 100 < count_delivered(cluster, "h1", "h2") < 220  # the mean is 160; allow six sigma
    assert_lossless(cluster, "h1", "h3")
    assert_lossless(cluster, "h2", "h1")
    heal(cluster)


def transfer(cluster, source, destination, size):
    """Send ``size`` bytes over TCP, and return how many seconds that took."""
    with in_host(cluster, destination):
        server = socket.create_server((cluster.inventory.host(destination).address, 0))
    with in_host(cluster, source):
        client = socket.create_connection(server.getsockname(), SECONDS)
    with server, client, server.accept()[0] as receiver:
        started = time.monotonic()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
        client.sendall(bytes(size))
        receiver.settimeout(SECONDS)
        while size:
            size -= len(receiver.recv(size))
        return time.monotonic() - started


def test_a_rate_limit_slows_down_one_direction(cluster):
    def limited_bytes():
        statistics = cluster.connector("h1").run("tc -s class show dev eth0").stdout
        return int(re.search(r"Sent (\d+) bytes", statistics)[1])

    partition(cluster, one_way="h1:h2", rate="1mbit")
    transfer(cluster, "h1", "h3", 128_000)
    assert limited_bytes() < 128_000
    assert transfer(cluster, "h1", "h2", 128_000) > 0.6  # about 1 s at 1 Mbit/s
    assert limited_bytes() > 128_000

    # h1 already has a rate limit and rejects the new one, so the other hosts roll the new one back.
    answer = partition(cluster, code=1, isolate="h3", rate="2mbit")
    assert "only one --rate or --delay at a time" in errors_of(answer)
    assert len(records(cluster)) == 1
    assert len(heal(cluster)["healed"]) == 1


def test_a_rate_limit_names_an_operators_queue_and_leaves_it_alone(cluster):
    run = cluster.connector("h1").run
    run("tc qdisc add dev eth0 root handle e007: htb")  # looks just like one of ours
    try:
        error = errors_of(partition(cluster, code=1, one_way="h1:h2", rate="1mbit"))
        assert "`tc qdisc del dev eth0 root`" in error
        assert "heal" not in error
        assert "htb e007:" in run("tc qdisc show dev eth0").stdout
        assert not records(cluster)
    finally:
        run("tc qdisc del dev eth0 root")


def test_a_partition_overrides_existing_firewall_rules_without_changing_them(cluster):
    shell = cluster.connector("h2").run
    shell("iptables -w -N OTHER && iptables -w -A OTHER -s 10.1.1.1 -j DROP")
    shell("iptables -w -I INPUT 1 -j OTHER && iptables -w -A OUTPUT -d 10.1.1.1 -j DROP")
    shell("iptables -w -A INPUT -s 198.18.0.0/24 -j ACCEPT")  # the partition must override this
    before = rules(cluster, "h2")
    try:
        partition(cluster, isolate="h2", unmeasured=True)
        assert_open_links(cluster, {("h1", "h3"), ("h3", "h1")})
        assert "FL-" in rules(cluster, "h2")
        heal(cluster)
        assert rules(cluster, "h2") == before
    finally:
        shell("iptables -w -F INPUT; iptables -w -F OUTPUT; iptables -w -F OTHER")
        shell("iptables -w -X OTHER")


def test_healing_reports_a_link_that_is_blocked_by_an_unrelated_firewall_rule(cluster):
    shell = cluster.connector("h1").run
    shell("iptables -w -A INPUT -s 198.18.0.2 -j DROP")
    try:
        answer = heal(cluster, code=1)
    finally:
        shell("iptables -w -D INPUT -s 198.18.0.2 -j DROP")
    assert answer["reachable"] is False
    assert unreachable(answer["reachability"]) == {("h1", "h2"), ("h2", "h1")}
    assert "Cannot reach h1" in errors_of(answer)


def test_a_partition_expires_if_fab_is_killed_while_applying_it(cluster):
    kill_controller(cluster, "partition --isolate h2 --for 1", when=lambda: records(cluster))
    # Some agents may not have recorded the fault yet, so wait for the agents and timers to exit.
    poll(lambda: not timers(cluster.name) and not records(cluster))
    assert_open_links(cluster, ALL_LINKS)


def test_a_context_manager_heals_its_partition_after_an_exception(cluster):
    def fail_during_partition():
        with faultline.Cluster(cluster.path).partition(isolate="h3", for_="10m") as fault:
            assert not fault["reachability"]["h1"]["h3"]
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail_during_partition()
    assert records(cluster) == []


def test_the_outer_partition_stays_active_after_a_nested_context_manager_exits(cluster):
    api = faultline.Cluster(cluster.path)
    with api.partition(groups=[["h1"], ["h2", "h3"]], unmeasured=True, for_="10m"):
        with api.partition(one_way=[("h2", "h3")], unmeasured=True, for_="10m"):
            assert_open_links(cluster, {("h3", "h2")})
        assert_open_links(cluster, {("h2", "h3"), ("h3", "h2")})


def test_a_context_manager_raises_if_its_partition_expires(cluster):
    fault = faultline.Cluster(cluster.path).partition(isolate="h3", for_=0.5)
    with pytest.raises(faultline.Error, match=r"expired after 0\.5 s"), fault:
        poll(lambda: not records(cluster))


def test_a_context_manager_raises_if_its_firewall_rules_are_removed(cluster):
    fault = faultline.Cluster(cluster.path).partition(one_way="h2:h1", unmeasured=True, for_="10m")
    with pytest.raises(faultline.Error, match="firewall rules were removed"), fault:
        cluster.connector("h1").run("iptables -w -F INPUT")


def test_the_api_raises_a_usage_error_for_an_unknown_host(cluster):
    with pytest.raises(faultline.Error, match="Unknown host 'h9'") as error:
        faultline.Cluster(cluster.path).partition(isolate="h9")
    assert error.value.exit_code == 2
    assert error.value.answer["error"]["kind"] == "usage"


def test_a_partition_is_reported_as_vanished_if_its_firewall_rules_are_flushed(cluster):
    name = partition(cluster, one_way="h1:h2", unmeasured=True)["id"]
    cluster.connector("h2").run("iptables -w -F INPUT")
    assert "firewall rules" in cluster.fab("faults", "--last", "0").stdout
    status = run(cluster, "status")
    assert (status["faults"], [one["id"] for one in status["vanished"]]) == ([], [name])
    assert "ended early" in cluster.fab("status").stdout
    answer = heal(cluster)
    assert answer["healed"] == []
    assert [(one["id"], one["host"]) for one in answer["vanished"]] == [(name, "h2")]


def test_a_timer_keeps_its_partition_ahead_of_an_unrelated_firewall_rule(cluster):
    shell = cluster.connector("h2").run
    name = partition(cluster, one_way="h1:h2", unmeasured=True)["id"]
    shell("iptables -w -I INPUT -i docker0 -j ACCEPT")
    try:
        poll(lambda: "FL-" in shell("iptables -w -S INPUT 1").stdout)
        assert_open_links(cluster, ALL_LINKS - {("h1", "h2")})
    finally:
        shell("iptables -w -D INPUT -i docker0 -j ACCEPT")
    assert [fault["id"] for fault in heal(cluster)["healed"]] == [name]


def test_heal_reports_a_rate_limit_whose_queue_was_deleted(cluster):
    name = partition(cluster, one_way="h1:h2", rate="1mbit")["id"]
    cluster.connector("h1").run("tc qdisc del dev eth0 root")
    answer = heal(cluster)
    assert answer["healed"] == []
    (vanished,) = answer["vanished"]
    assert (vanished["id"], vanished["host"]) == (name, "h1")
    assert "tc queue" in vanished["reason"]
