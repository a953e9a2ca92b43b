"""Adding and removing rules, with both kinds of iptables."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from provision.agent.commands import run
from provision.agent.faults.iptables import Rule, add, listing, remove
from tests.end_to_end.support import inside
from tests.machine import needs_namespaces
from tests.netns import unique_name

RULES = [
    Rule(table="filter", hook="INPUT", text="-s 198.18.0.9 -j DROP"),
    Rule(table="filter", hook="OUTPUT", text="-d 198.18.0.9 -j DROP"),
    Rule(table="mangle", hook="OUTPUT", text="-d 198.18.0.9 -j MARK --set-mark 1"),
]


@pytest.fixture(params=["nft", "legacy"], autouse=True)
def _network(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    """Run the test in a new network namespace, where `iptables` is of this kind."""
    name = unique_name()
    for program in ("", "-restore"):
        link = tmp_path / f"iptables{program}"
        link.symlink_to(f"/usr/sbin/iptables-{request.param}{program}")
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/sbin:/usr/bin:/sbin:/bin")
    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        with inside(name):
            yield
    finally:
        subprocess.run(["ip", "netns", "delete", name], check=True)


def show() -> str:
    return "\n".join([*listing("filter"), *listing("mangle"), ""])


@needs_namespaces
def test_rules_come_and_go_beside_others() -> None:
    """Given a rule of somebody else, and faults of two clusters, one with the other's name in its
    own. Expect each to remove its own rules, and the last one of a cluster its chains."""
    run("iptables", "-A", "INPUT", "-s", "198.18.0.1", "-j", "ACCEPT")
    before = show()
    faults = [("ab-in", "partition-1"), ("ab", "partition-2"), ("ab", "partition-3")]
    for cluster, fault in faults:
        add(cluster, fault, RULES)
    rules = show()
    assert [rules.count(fault) for _, fault in faults] == [3, 3, 3]
    assert rules.count("-j FL-ab-in\n") == 1
    for number, (cluster, fault) in enumerate(faults, 1):
        remove(cluster, fault, RULES)
        assert [show().count(fault) for _, fault in faults] == [0] * number + [3] * (3 - number)
    assert show() == before
