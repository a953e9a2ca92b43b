"""Partitions on a real cluster of three hosts: exactly what they cut, and that nothing stays."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from itertools import product

import pytest

import faultline
from faultline.faults.network import topology
from tests.end_to_end.support import inside
from tests.faults.network.conftest import LATE
from tests.faults.network.wires import PORT, all_rules, heal, missing, one_way, partition, rules
from tests.faults.worker import records, timers
from tests.netns import CHECKOUT, TestCluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
HOSTS = ("h1", "h2", "h3")
PAIRS = set(topology.pairs(HOSTS))


def test_a_partition_cuts_what_it_says(cluster: TestCluster) -> None:
    """Given hosts of which each no longer hears one of the others. Expect packets to arrive from
    all but the cut senders, each way for itself, connections where both ways are open, and all
    again after heal."""
    cuts = frozenset({("h1", "h2"), ("h2", "h3"), ("h3", "h1")})
    answer = partition(cluster, one_way=cuts)
    assert {(a, b) for a, b in answer["cuts"]} == cuts
    assert one_way(cluster) == PAIRS - cuts
    dead = {pair for pair in PAIRS if not topology.connected(cuts, *pair)}
    measured = answer["reachability"]
    assert {(a, b) for a, b in product(HOSTS, HOSTS) if not measured[a][b]} == dead
    healed = heal(cluster)
    assert {one["id"] for one in healed["healed"]} == {answer["id"]}
    assert healed["reachable"]
    assert one_way(cluster) == PAIRS


def test_links_cut_workers_from_a_redis_and_nothing_else(cluster: TestCluster) -> None:
    """Given h1's workers cut off from its own Redis and from h3's. Expect packets of everybody
    else to arrive, connections of others too, and status to draw what workers see."""
    partition(cluster, links="h1:h1,h1:h3")
    assert one_way(cluster) == PAIRS
    assert missing(cluster) == {("h1", "h1"), ("h1", "h3")}
    with inside(cluster.inventory.namespace(cluster.inventory.host("h1"))):
        for address in ("198.18.0.1", "198.18.0.3"):
            socket.create_connection((address, cluster.inventory.redis.port), 2).close()
    # h1's own state is asked for by the workers' user, so it cannot be had.
    status = cluster.json("status", code=1)
    seen = status["reachability"]
    assert [name for name in HOSTS if not seen["h1"][name]] == ["h1", "h3"]
    assert all(seen[name][to] for name in ("h2", "h3") for to in HOSTS)
    heal(cluster)


def test_a_port_is_cut_and_nothing_else(cluster: TestCluster) -> None:
    """Given one port cut one way. Expect its packets lost that way, answers from it too, and Redis
    connected. Nobody listens there, and a refusal shows that the host is reached."""
    answer = partition(cluster, one_way="h1:h2", port=[PORT, 9])
    assert one_way(cluster) == PAIRS - {("h1", "h2")}
    assert not missing(cluster)
    measured = answer["reachability"]
    assert not measured["h1"][f"h2:{PORT}"]
    assert not measured["h2"][f"h1:{PORT}"]
    assert measured["h3"][f"h1:{PORT}"]
    assert f"no packets on ports 9, {PORT} from h1" in answer["faults"][0]["text"]
    healed = heal(cluster)
    assert healed["reachable"]
    assert healed["reachability"]["h1"][f"h2:{PORT}"]


def test_partitions_add_up(cluster: TestCluster) -> None:
    """Given two that overlap. Expect each to end without the other."""
    first = partition(cluster, isolate="h1")["id"]
    second = partition(cluster, one_way="h1:h2,h2:h3")["id"]
    assert one_way(cluster) == {("h3", "h2")}
    answer = heal(cluster, only=first, code=1)
    assert {one["id"] for one in answer["healed"]} == {first}
    assert not answer["reachable"]
    assert one_way(cluster) == PAIRS - {("h1", "h2"), ("h2", "h3")}
    assert heal(cluster, only=second)["reachable"]
    assert heal(cluster, only=second)["healed"] == []


def test_loss_loses_some(cluster: TestCluster) -> None:
    """Given 60 % lost between two hosts. Expect about as many of 400 datagrams, and none of
    those that go elsewhere."""
    partition(cluster, one_way="h1:h2", loss="60")
    assert 400 * 0.25 < _received(cluster, "h1", "h2", 400) < 400 * 0.55
    assert _received(cluster, "h1", "h3", 400) == 400
    assert _received(cluster, "h2", "h1", 400) == 400
    heal(cluster)


def _received(cluster: TestCluster, a: str, b: str, count: int) -> int:
    inventory = cluster.inventory
    with inside(inventory.namespace(inventory.host(b))):
        receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        receiver.bind((inventory.host(b).address, 0))
    with inside(inventory.namespace(inventory.host(a))):
        sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with receiver, sender:
        receiver.settimeout(0.5)
        found = 0
        for _ in range(count // 100):  # as many as a socket's buffer holds
            for _ in range(100):
                sender.sendto(b"x", receiver.getsockname())
            try:
                for _ in range(100):
                    receiver.recv(8)
                    found += 1
            except TimeoutError:
                continue
        return found


def test_rate_slows_one_way(cluster: TestCluster) -> None:
    """Given 1 mbit/s from h1 to h2. Expect 128 KB to take about a second there, next to nothing
    to h3, and a second rate on the same host to be refused whole."""
    partition(cluster, one_way="h1:h2", rate="1mbit")
    assert 0.6 < _seconds_for(cluster, "h1", "h2", 128_000) < 10
    assert _least_seconds_for(cluster, "h1", "h3", 128_000) < 0.5
    answer = partition(cluster, code=1, isolate="h3", rate="2mbit")
    assert "only one --rate or --delay at a time" in answer["errors"][0]["error"]
    assert len(records(cluster)) == 1
    assert len(heal(cluster)["healed"]) == 1


def _seconds_for(cluster: TestCluster, a: str, b: str, size: int) -> float:
    inventory = cluster.inventory
    with inside(inventory.namespace(inventory.host(b))):
        server = socket.create_server((inventory.host(b).address, 0))
    with inside(inventory.namespace(inventory.host(a))):
        client = socket.create_connection(server.getsockname(), 5)
    with server, client, server.accept()[0] as receiver:
        started = time.monotonic()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
        client.sendall(bytes(size))
        receiver.settimeout(20)
        left = size
        while left:
            left -= len(receiver.recv(left))
        return time.monotonic() - started


def _least_seconds_for(cluster: TestCluster, a: str, b: str, size: int) -> float:
    """The best of some tries: a busy machine may hold up any one of them."""
    return min(_seconds_for(cluster, a, b, size) for _ in range(5))


def test_foreign_rules_stay(cluster: TestCluster) -> None:
    """Given rules of somebody else, one that accepts everything. Expect the cut to cut all the
    same, and the rules to be what they were, in their order."""
    connector = cluster.connector("h2")
    add = "iptables -w -N OTHER && iptables -w -A OTHER -s 10.1.1.1 -j DROP"
    hook = "iptables -w -I INPUT 1 -j OTHER && iptables -w -A INPUT -s 198.18.0.0/24 -j ACCEPT"
    connector.run(f"{add} && {hook} && iptables -w -A OUTPUT -d 10.1.1.1 -j DROP")
    before = rules(cluster, "h2")
    try:
        partition(cluster, isolate="h2")
        assert one_way(cluster) == {("h1", "h3"), ("h3", "h1")}
        assert "FL-" in rules(cluster, "h2")
        heal(cluster)
        assert rules(cluster, "h2") == before
    finally:
        connector.run("iptables -w -F INPUT; iptables -w -F OUTPUT; iptables -w -F OTHER")
        connector.run("iptables -w -X OTHER")


def test_heal_says_what_it_cannot_mend(cluster: TestCluster) -> None:
    """Given a foreign rule that drops. Expect exit 1 and the pair by name."""
    connector = cluster.connector("h1")
    connector.run("iptables -w -A INPUT -s 198.18.0.2 -j DROP")
    try:
        answer = heal(cluster, code=1)
        assert answer["reachable"] is False
        assert answer["reachability"]["h2"]["h1"] is False
        assert answer["reachability"]["h2"]["h3"] is True
        assert any("Cannot reach h1" in one["error"] for one in answer["errors"])
    finally:
        connector.run("iptables -w -D INPUT -s 198.18.0.2 -j DROP")


def test_it_ends_at_its_deadline_with_the_controller_killed(cluster: TestCluster) -> None:
    """Given a controller that is killed when the first host is cut. Expect the partition over after
    its deadline, on every host."""
    process = subprocess.Popen(
        cluster.command("partition", "--isolate", "h2", "--for", "2"),
        cwd=CHECKOUT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    while process.poll() is None and "FL-" not in rules(cluster, "h1"):
        time.sleep(0.002)
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    # Not before what it began on other hosts has got as far as being written down
    poll(lambda: not timers(cluster.name) and not records(cluster), 2 + LATE)
    assert not any("FL-" in text for text in all_rules(cluster).values())
    assert one_way(cluster) == PAIRS


def test_with_in_python_heals_at_the_end(cluster: TestCluster) -> None:
    python = faultline.Cluster(cluster.path)

    def fail_while_cut() -> None:
        with python.partition(isolate="h3", for_="10m") as fault:
            assert not fault["reachability"]["h1"]["h3"]
            raise ZeroDivisionError

    # If an exception ends the block; expect the partition to end too
    with pytest.raises(ZeroDivisionError):
        fail_while_cut()
    assert records(cluster) == []
    # If an outer block still cuts links; expect the inner one to end its own without an error
    with python.partition(groups=[["h1"], ["h2", "h3"]], unmeasured=True, for_="10m"):
        with python.partition(one_way=[("h2", "h3")], unmeasured=True, for_="10m"):
            assert one_way(cluster) == {("h3", "h2")}
        assert one_way(cluster) == {("h2", "h3"), ("h3", "h2")}
    # If the deadline comes before the block's end; expect to be told
    with pytest.raises(faultline.Error, match="expired after 1 s"):  # noqa: SIM117
        with python.partition(isolate="h3", for_=1):
            poll(lambda: not records(cluster))
    with pytest.raises(faultline.Error, match="firewall rules were removed"):  # noqa: SIM117
        with python.partition(isolate="h3", unmeasured=True, for_="10m"):
            cluster.connector("h1").run("iptables -w -F INPUT")
    # If no host has that name; expect the reason, and what was printed
    with pytest.raises(faultline.Error, match="Unknown host 'h9'") as refused:
        python.partition(isolate="h9")
    assert refused.value.exit_code == 2
    assert refused.value.answer["error"]["kind"] == "usage"


@pytest.mark.parametrize(
    ("options", "host", "command", "reason"),
    [
        ({}, "h2", "iptables -w -F INPUT", "firewall rules"),
        ({"rate": "1mbit"}, "h1", "tc qdisc del dev eth0 root", "tc queue"),
    ],
)
def test_a_partition_that_vanishes_is_reported(
    cluster: TestCluster, options: dict[str, str], host: str, command: str, reason: str
) -> None:
    name = partition(cluster, one_way="h1:h2", unmeasured=True, **options)["id"]
    cluster.connector(host).run(command)
    assert reason in cluster.fab("faults", "--last", "0").stdout
    status = cluster.json("status")
    assert (status["faults"], [one["id"] for one in status["vanished"]]) == ([], [name])
    assert "ended early" in cluster.fab("status").stdout
    answer = heal(cluster)
    assert answer["healed"] == []
    assert [(one["id"], one["host"]) for one in answer["vanished"]] == [(name, host)]
