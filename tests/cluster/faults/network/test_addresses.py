"""Partitions between hosts that have more addresses than the inventory lists."""

from __future__ import annotations

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from faultline.cluster.faults.network.addresses import Coverage
from provision.agent.faults.interfaces import Device, Interfaces
from tests.cluster.faults.network.test_partition_options import make_inventory
from tests.cluster.faults.network.wires import (
    PORT,
    SILENCE_SECONDS,
    assert_reset,
    heal,
    in_host,
    partition,
    tcp_link,
)
from tests.support.netns import SECONDS, TestCluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
#: The address prefixes of the second network. Append a host's number to get its addresses.
PREFIXES = {"198.19.0.", "fd00::", "fe80::"}


@pytest.fixture
def dual_homed(cluster: TestCluster) -> Iterator[TestCluster]:
    """The cluster, with a second network between h1 and h2. Both hosts also have 198.19.1.1."""
    other = cluster.inventory.namespace(cluster.inventory.host("h2"))
    cluster.connector("h1").run(f"ip link add eth1 type veth peer name eth1 netns {other}")
    try:
        for n in (1, 2):
            addresses = f"198.19.0.{n}/24 fd00::{n}/64 fe80::{n}/64 198.19.1.1/32"
            add = f"for one in {addresses}; do ip address add $one dev eth1 nodad; done"
            cluster.connector(f"h{n}").run(f"{add} && ip link set eth1 up")
        poll(lambda: open_prefixes(cluster, 1, 2) == PREFIXES)
        yield cluster
    finally:
        cluster.connector("h1").run("ip link del eth1")


def open_prefixes(cluster: TestCluster, a: int, b: int) -> set[str]:
    """Return the prefixes of the addresses at which host ``a`` can reach host ``b``."""
    receivers, found = {}, set()
    with ExitStack() as sockets:
        for prefix in PREFIXES:
            name = f"{prefix}{b}{'%eth1' if prefix == 'fe80::' else ''}"
            for number in (b, a):
                with in_host(cluster, f"h{number}"):
                    family, *_, address = socket.getaddrinfo(name, PORT)[0]
                    end = sockets.enter_context(socket.socket(family, socket.SOCK_DGRAM))
                if number == b:
                    end.bind(address)
                    receivers[end] = prefix
                else:
                    end.sendto(b"x", address)
        while receivers and (ready := select.select(list(receivers), [], [], SILENCE_SECONDS)[0]):
            found |= {receivers.pop(end) for end in ready}
    return found


@pytest.mark.parametrize(
    "options", [{}, {"port": PORT, "loss": 100}, {"delay": 30}, {"reset": True}]
)
def test_a_partition_blocks_every_address_of_a_host(
    dual_homed: TestCluster, options: dict[str, Any]
) -> None:
    assert partition(dual_homed, one_way="h1:h2", unmeasured=True, **options)["left_open"] == []
    assert open_prefixes(dual_homed, 1, 2) == set()
    # The other direction must keep working, even if neighbor discovery has to start again.
    for host in ("h1", "h2"):
        dual_homed.connector(host).run("ip neighbour flush dev eth1")
    poll(lambda: open_prefixes(dual_homed, 2, 1) == PREFIXES)
    heal(dual_homed)
    poll(lambda: open_prefixes(dual_homed, 1, 2) == PREFIXES)


def test_connections_are_reset_at_every_address_of_a_host(dual_homed: TestCluster) -> None:
    with ExitStack() as stack:
        addresses = "198.19.0.2", "fd00::2", "fe80::2%eth1"
        links = [stack.enter_context(tcp_link(dual_homed, "h1", "h2", 0, a)) for a in addresses]
        partition(dual_homed, between="h1:h2", reset=True, unmeasured=True)
        for ends in links:
            assert_reset(*ends)
    with in_host(dual_homed, "h1"), pytest.raises(ConnectionRefusedError):
        socket.create_connection(("fd00::2", PORT), SECONDS)
    heal(dual_homed)


@pytest.mark.needs("nftables")
def test_heal_removes_partition_rules_that_were_restored_from_a_saved_ruleset(
    dual_homed: TestCluster,
) -> None:
    run = dual_homed.connector("h1").run
    for options in ({}, {"port": PORT, "loss": 30, "rate": "1mbit"}, {"reset": True}):
        partition(dual_homed, one_way="h1:h2,h2:h1", unmeasured=True, **options)
    partition(dual_homed, links="h1:h2", unmeasured=True)
    saved = {
        "iptables-restore": run("iptables-save").stdout,
        "ip6tables-restore": run("ip6tables-save").stdout,
        "nft -f -": f"flush ruleset\n{run('nft list ruleset').stdout}",
    }
    heal(dual_homed)
    for load, ruleset in saved.items():
        run(load, stdin=ruleset)
        assert "FL-" in run("nft list ruleset").stdout
        if load == "iptables-restore":
            assert "saved firewall ruleset" in dual_homed.fab("heal").stderr
        else:
            heal(dual_homed)
        assert "FL-" not in run("nft list ruleset").stdout
    run("nft flush ruleset")


def test_a_rate_limit_applies_to_every_device_that_has_no_queue(dual_homed: TestCluster) -> None:
    run = dual_homed.connector("h1").run
    partition(dual_homed, one_way="h1:h2", rate="1mbit", port=PORT)
    open_prefixes(dual_homed, 1, 2)
    # One packet for each of the three prefixes has passed through the queue.
    poll(lambda: " 3 pkt" in run("tc -s class show dev eth1").stdout)
    heal(dual_homed)

    # A device that already has a queue is left alone, with a warning.
    run("tc qdisc add dev eth1 root handle 7: htb")
    with pytest.warns(UserWarning, match="h2 through eth1 stays open"):
        partition(dual_homed, one_way="h1:h2", rate="1mbit")
    heal(dual_homed)
    assert "htb 7:" in run("tc qdisc show dev eth1").stdout


def test_a_shared_address_stays_reachable_unless_both_of_its_hosts_are_blocked(
    dual_homed: TestCluster,
) -> None:
    with pytest.warns(UserWarning, match=r"198\.19\.1\.1 stays open.* h2"):
        (gap,) = partition(dual_homed, one_way="h1:h3", unmeasured=True)["left_open"]
    assert (gap["host"], gap["peer"], gap["addresses"]) == ("h3", "h1", ["198.19.1.1"])
    assert partition(dual_homed, isolate="h3", unmeasured=True)["left_open"] == []
    heal(dual_homed)


def test_a_firewalled_port_is_not_mistaken_for_a_delay(cluster: TestCluster) -> None:
    rule = f"INPUT -i eth0 -p tcp --dport {PORT} -j DROP"
    cluster.connector("h2").run(f"iptables -w -A {rule}")
    try:
        done = cluster.fab("partition", "--isolate", "h2", "--port", str(PORT), "--delay", "1ms")
    finally:
        cluster.connector("h2").run(f"iptables -w -D {rule}")
    heal(cluster)
    assert f"h2:{PORT}" in done.stderr
    assert "no answer within" in done.stdout


def interfaces(ipv6_error: str = "", **addresses: list[str]) -> Interfaces:
    devices = {
        name: Device(addresses=own, sends=True, is_tunnel=name == "wg0")
        for name, own in addresses.items()
    }
    return Interfaces(devices=devices, shaped=[], ipv6_error=ipv6_error, ssh=None)


GAPS = {
    "did not report": {"h1": interfaces()},
    "ip6tables": {"h1": interfaces("not installed"), "h2": interfaces(eth0=["fd00::2"])},
    "tunnel wg0": {"h1": interfaces(), "h2": interfaces(wg0=["198.18.0.2"], eth0=["fd00::2"])},
    "apart from h1": dict.fromkeys(("h1", "h2"), interfaces(eth0=["198.18.0.1", "198.18.0.2"])),
}


@pytest.mark.parametrize("reason", GAPS)
def test_a_partition_explains_why_it_cannot_block_an_address(tmp_path: Path, reason: str) -> None:
    inventory = make_inventory(tmp_path, 2)
    coverage = Coverage(inventory, GAPS[reason])
    assert coverage.addresses(inventory.hosts[0], inventory.hosts[1:]) == ["198.18.0.2"]
    (gap,) = coverage.left_open
    assert reason in gap["text"]
