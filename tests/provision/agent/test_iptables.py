"""Adding and removing firewall rules, with both the nft and legacy variants of iptables."""

from __future__ import annotations

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest

from provision.agent import history
from provision.agent.fault_records import Records
from provision.agent.faults import engine
from provision.agent.faults.engine import EndFaults, StartFault
from provision.agent.faults.iptables import Rule, add, chains, remove
from provision.agent.faults.leak_detection import Reading
from provision.agent.faults.partition_faults import Partition
from provision.agent.system_commands import run
from tests.end_to_end.support import inside
from tests.runner.machine import needs_namespaces
from tests.support.iptables import BACKENDS, link_backend
from tests.support.netns import poll, unique_name

LATER = time.time() + 86_400
RULES = [
    Rule(table="filter", hook="INPUT", text="-s 198.18.0.9 -j DROP"),
    Rule(table="filter", hook="OUTPUT", text="-d 198.18.0.9 -j DROP"),
    Rule(table="mangle", hook="OUTPUT", text="-d 198.18.0.9 -j MARK --set-mark 1"),
    Rule(table="filter", hook="INPUT", text="-s fd00::9 -j DROP", ipv6=True),
]


@pytest.fixture(params=BACKENDS, autouse=True)
def _network(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    """Run the test in a new network namespace, with one variant of `iptables` on the PATH."""
    name = unique_name()
    monkeypatch.setenv("PATH", link_backend(request.param, tmp_path))
    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        with inside(name):
            yield
    finally:
        subprocess.run(["ip", "netns", "delete", name], check=True)


def check(cluster: str, fault_id: str, rules: list[Rule]) -> str:
    return Reading(cluster, fault_id, rules).check()


def show() -> str:
    return run("sh", "-ec", "iptables -w -S; iptables -w -t mangle -S; ip6tables -w -S")


@needs_namespaces
def test_each_fault_removes_only_its_own_rules() -> None:
    """One cluster's name is a prefix of the other's, and one rule belongs to neither cluster."""
    run("iptables", "-A", "INPUT", "-s", "198.18.0.1", "-j", "ACCEPT")
    before = show()
    faults = [("ab-in", "partition-1"), ("ab", "partition-2"), ("ab", "partition-3")]
    for cluster, fault in faults:
        add(cluster, fault, RULES, LATER)
    rules = show()
    assert [rules.count(fault) for _, fault in faults] == [4, 4, 4]
    for number, (cluster, fault) in enumerate(faults, 1):
        remove(cluster, fault, RULES)
        assert [show().count(fault) for _, fault in faults] == [0] * number + [4] * (3 - number)
    assert show() == before
    # Removing rules that are already gone, as after a reboot, is not an error.
    remove("ab", "partition-2", RULES)
    assert show() == before


@needs_namespaces
@pytest.mark.needs("nftables")
def test_a_faults_rules_can_be_removed_even_if_native_nftables_rules_exist() -> None:
    """iptables cannot parse the native rule, and so cannot list the chain that contains it."""
    native = "insert rule ip filter INPUT ct state established accept"
    run("nft", "table ip filter { chain INPUT { type filter hook input priority 0; }; }")
    run("nft", native)
    add("ab", "partition-3", RULES, LATER)
    assert check("ab", "partition-3", RULES) == ""
    run("nft", native)
    remove("ab", "partition-3", RULES)
    left = run("nft", "list", "ruleset") + run("iptables-legacy-save")
    assert "FL-" not in left
    assert left.count("ct state established accept") == 2


@needs_namespaces
@pytest.mark.parametrize(
    "change",
    [
        "iptables -w -F INPUT",
        "iptables -w -t mangle -F; iptables -w -t mangle -X",
        "ip6tables -w -F FL-ab-in-1",
        "iptables -w -R FL-ab-in-1 2 -j ACCEPT",
    ],
)
def test_a_fault_ends_if_any_of_its_rules_is_removed(change: str) -> None:
    add("ab", "partition-1", RULES, LATER)
    assert check("ab", "partition-1", RULES) == ""
    run("sh", "-ec", change)
    assert "removed" in check("ab", "partition-1", RULES)


@needs_namespaces
@pytest.mark.parametrize("healed_by", ["timer", "request"])
def test_one_listing_checks_a_partition_and_counts_its_packets_before_it_heals(
    healed_by: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = tmp_path / "calls"
    program = tmp_path / "iptables-restore"
    real_program = program.readlink()
    program.unlink()
    program.write_text(f'#!/bin/sh\ntee -a {calls} | {real_program} "$@"\n')
    program.chmod(0o755)
    (tmp_path / "run").mkdir()
    folder = str(tmp_path)

    monkeypatch.setattr(engine, "LONGEST_SLEEP_SECONDS", 600)  # no regular checks
    seconds = 0.5 if healed_by == "timer" else 600
    fault = Partition(cluster="ab", rules=RULES[:1])
    names = {"id": "partition-1", "kind": "partition", "target": "partition-1", "text": "cut"}
    StartFault(**names, traits=[], fault=fault, seconds=seconds).run(folder)
    if healed_by == "request":
        EndFaults().run(folder)
    poll(lambda: not Records(folder).all())

    assert calls.read_text().count("-S FL-ab-in-1") == 1
    assert [entry["packets"] for entry in history.since(history.read(folder), 0)] == [0]


@needs_namespaces
@pytest.mark.parametrize("has_nft", [True, False])
def test_listing_a_clusters_chains_omits_the_chains_of_other_clusters(
    has_nft: bool, tmp_path: Path
) -> None:
    if not has_nft:
        (tmp_path / "nft").symlink_to("/bin/false")
    for cluster in ("ab", "ab-in"):
        add(cluster, "partition-1a2b3c", RULES, LATER)
    found = chains("ab")
    assert len(found) == len(RULES)
    assert {one.name for one in found} == {"FL-ab-in-1a2b3c", "FL-ab-out-1a2b3c"}


@needs_namespaces
@pytest.mark.parametrize("seconds", [-10, 86_400])
def test_rules_only_apply_until_their_deadline(seconds: float) -> None:
    run("ip", "link", "set", "lo", "up")
    drop = Rule(table="filter", hook="OUTPUT", text="-d 127.0.0.1 -j DROP")
    add("ab", "partition-1", [drop], time.time() + seconds)
    expected = pytest.raises(PermissionError) if seconds > 0 else nullcontext()
    with socket.socket(type=socket.SOCK_DGRAM) as own, expected:
        own.bind(("127.0.0.1", 0))
        own.sendto(b"x", own.getsockname())


@needs_namespaces
@pytest.mark.parametrize(
    ("action", "module"), [("-j REJECT", "ipt_REJECT"), ("-j CONNMARK --set-mark 1", "xt_connmark")]
)
def test_the_error_names_the_module_if_the_kernel_lacks_a_target(tmp_path, action, module):
    real = (program := tmp_path / "iptables-restore").readlink()
    program.unlink()
    program.write_text(f'#!/bin/sh\nsed -E "s/REJECT|CONNMARK/MISSING/" | {real} "$@"\n')
    program.chmod(0o755)
    before = show()
    with pytest.raises(OSError, match=f"modprobe {module}"):
        add("ab", "partition-1", [Rule(table="filter", hook="INPUT", text=action)], LATER)
    assert show() == before


@needs_namespaces
@pytest.mark.parametrize("_network", ["legacy"], indirect=True)
def test_an_unusable_lock_file_is_not_blamed_on_nftables(tmp_path, monkeypatch):
    monkeypatch.setenv("XTABLES_LOCKFILE", str(tmp_path / "missing/lock"))
    with pytest.raises(OSError, match=r"xtables\.lock is writable"):
        add("ab", "partition-1", RULES, LATER)


@needs_namespaces
@pytest.mark.needs("nftables")
@pytest.mark.parametrize("_network", ["nft"], indirect=True)
def test_the_error_explains_a_clash_with_a_native_nftables_chain():
    run("nft", "table ip filter { chain INPUT { type filter hook input priority 5; }; }")
    with pytest.raises(OSError, match="custom priority"):
        add("ab", "partition-1", RULES, LATER)
