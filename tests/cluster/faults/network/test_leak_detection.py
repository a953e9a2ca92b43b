"""A change to a host's firewall ends a partition only if it really lets packets through."""

import socket

import pytest

from faultline.cluster.faults.network import ruleset
from provision.agent.faults import iptables, leak_detection
from tests.cluster.faults.network.bare_hosts import SERVER
from tests.cluster.faults.network.wires import SILENCE_SECONDS
from tests.support.netns import poll

pytestmark = pytest.mark.cluster

LEAKED = ["another firewall rule let its packets through"]
ONE_WAY = {"one_way": "h1:h2"}
ACCEPTING_RULES = {
    "everything": "iptables -w -I INPUT -j ACCEPT",
    "port": "iptables -w -I INPUT -p tcp --dport 6379 -j ACCEPT",
    "chain": """
        iptables -w -N vpn
        iptables -w -A vpn -i eth0 -j ACCEPT
        iptables -w -I INPUT -j vpn
    """,
    "established": "iptables -w -I INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT",
    "policy": "iptables -w -I INPUT -j RETURN",
}
EFFECTS = {
    "links": {"links": "h1:h2"},
    "reset": ONE_WAY | {"reset": True},
    "loss": ONE_WAY | {"loss": 1},
    "rate": ONE_WAY | {"rate": "1mbit"},
    "delay": ONE_WAY | {"delay": "1ms"},
}


def assert_delivers(sender, receiver):
    sender.send(b"x")
    assert receiver.recv(1) == b"x"


def assert_blocked(sender, receiver):
    sender.send(b"x")
    receiver.settimeout(SILENCE_SECONDS)
    with pytest.raises(TimeoutError):
        receiver.recv(1)


def insert_everywhere(hosts, rule):
    for host in ("h1", "h2"):
        for table in ("filter", "mangle"):
            for hook in ("INPUT", "OUTPUT"):
                hosts.shell(host, f"iptables -w -t {table} -I {hook} {rule}")


@pytest.mark.parametrize("rule", ACCEPTING_RULES)
def test_a_partition_ends_if_a_new_rule_lets_a_packet_through(hosts, rule):
    hosts.shell("h2", "iptables -w -A INPUT -m conntrack --ctstate NEW")  # starts the tracking
    connection = hosts.connect()
    hosts.partition(**ONE_WAY, port=SERVER[1])
    hosts.shell("h2", ACCEPTING_RULES[rule])
    assert_delivers(*connection)
    assert hosts.check() == LEAKED


@pytest.mark.parametrize("effect", EFFECTS)
def test_every_kind_of_partition_notices_a_leak(hosts, effect):
    hosts.partition(**EFFECTS[effect])
    insert_everywhere(hosts, "-j ACCEPT")
    assert_delivers(*hosts.connect())
    for _ in range(2):  # the timer checks again before it ends a fault
        assert set(hosts.check()) == set(LEAKED)


def test_a_leak_is_noticed_even_if_the_rule_is_gone_before_the_next_check(hosts):
    hosts.partition(**ONE_WAY)
    hosts.shell("h2", "iptables -w -I INPUT -j ACCEPT")
    assert_delivers(*hosts.connect())
    hosts.shell("h2", "iptables -w -D INPUT -j ACCEPT")
    assert hosts.check() == LEAKED


def test_a_leak_over_ipv6_is_noticed(hosts):
    for number in (1, 2):
        hosts.shell(f"h{number}", f"ip address add fd00::{number}/64 dev eth0 nodad")
    receiver = hosts.socket("h2", kind=socket.SOCK_DGRAM, family=socket.AF_INET6)
    receiver.bind(("fd00::2", 7000))
    sender = hosts.socket("h1", kind=socket.SOCK_DGRAM, family=socket.AF_INET6)
    sender.connect(("fd00::2", 7000))
    hosts.partition(**ONE_WAY)
    poll(lambda: sender.send(b"x") and hosts.affected_packets())
    assert hosts.check() == [], "neighbor discovery is not a leak"

    hosts.shell("h2", "ip6tables -w -I INPUT -p udp -j ACCEPT")
    assert_delivers(sender, receiver)
    assert hosts.check() == LEAKED


def test_a_partition_moves_ahead_of_a_new_rule_if_nothing_has_leaked(hosts):
    connection = hosts.connect()
    hosts.partition(**ONE_WAY)
    hosts.shell("h2", ACCEPTING_RULES["chain"])
    assert hosts.check() == []
    assert hosts.affected_packets() == 0
    assert_blocked(*connection)

    hosts.heal()
    assert hosts.shell("h2", "iptables -w -S INPUT").splitlines()[1:] == ["-A INPUT -j vpn"]


@pytest.mark.needs("nftables")
@pytest.mark.parametrize("hosts", ["nft"], indirect=True)
def test_a_native_nftables_rule_is_treated_like_any_other(hosts):
    accept = "nft insert rule ip filter INPUT ct state new,established accept"
    connection = hosts.connect()
    hosts.partition(**ONE_WAY)
    hosts.shell("h2", accept)
    assert hosts.check() == []
    assert_blocked(*connection)

    hosts.shell("h2", accept)
    assert_delivers(*hosts.connect())
    assert hosts.check() == LEAKED


@pytest.mark.parametrize(
    "change",
    [
        "iptables -w -I INPUT -i docker0 -j ACCEPT",
        "iptables -w -I INPUT ! -s 198.18.0.1 -j ACCEPT",
        "iptables -w -I INPUT -p udp -j ACCEPT",
        "iptables -w -t security -F; iptables -w -t security -X",
        'saved=$(iptables-save); echo "$saved" | iptables-restore -w',
    ],
)
def test_a_partition_survives_a_change_that_lets_nothing_through(hosts, change):
    connection = hosts.connect()
    hosts.partition(**ONE_WAY)
    hosts.shell("h2", change)
    assert_blocked(*connection)
    assert hosts.check() == []


@pytest.mark.parametrize("effect", ["loss", "rate", "delay"])
def test_the_packets_that_a_fault_lets_through_are_not_a_leak(hosts, effect):
    hosts.partition(**EFFECTS[effect])
    insert_everywhere(hosts, "-s 10.0.0.1 -j ACCEPT")
    assert_delivers(*hosts.connect())
    assert hosts.check() == []

    # Resetting our counters leaves the witnesses with more packets than we seem to have passed.
    for host in ("h1", "h2"):
        hosts.shell(host, "iptables -w -Z; iptables -w -t mangle -Z")
    insert_everywhere(hosts, "-s 10.0.0.1 -j ACCEPT")
    assert hosts.check() == []


def test_overlapping_partitions_do_not_compete_for_the_first_place(hosts):
    hosts.partition(**ONE_WAY)
    hosts.partition(**ONE_WAY, loss=50)
    before = hosts.shell("h2", "iptables -w -S")
    assert hosts.check() == []
    assert hosts.shell("h2", "iptables -w -S") == before


def test_a_partition_works_if_the_kernel_lacks_the_table_for_witnesses(hosts, monkeypatch):
    for module in (iptables, leak_detection, ruleset):
        monkeypatch.setattr(module, "WITNESS_TABLE", "missing")
    connection = hosts.connect()
    hosts.partition(**ONE_WAY)
    hosts.shell("h2", ACCEPTING_RULES["everything"])
    assert hosts.check() == []
    assert_blocked(*connection)
    hosts.heal()
    assert "FL-" not in hosts.shell("h2", "iptables-save")


def test_a_rate_limit_ends_if_only_its_inner_qdisc_is_removed(hosts):
    hosts.partition(**EFFECTS["rate"])
    hosts.shell("h1", "tc qdisc del dev eth0 parent e000:1")
    assert hosts.check() == ["its tc queue was removed"]
