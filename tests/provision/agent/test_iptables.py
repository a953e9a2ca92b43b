"""Scripts of rules, with both kinds of iptables."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from provision.agent.faults.iptables import Rule, put, remove
from tests.machine import needs_namespaces
from tests.netns import unique_name

RULES = [
    Rule("filter", "INPUT", "-s 198.18.0.9 -j DROP"),
    Rule("filter", "OUTPUT", "-d 198.18.0.9 -j DROP"),
    Rule("mangle", "OUTPUT", "-d 198.18.0.9 -j MARK --set-mark 1"),
]
SHOW = "iptables -t filter -S; iptables -t mangle -S"


@pytest.fixture(params=["nft", "legacy"])
def run(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[[str], str]]:
    """Runs a script in a network of its own, where this kind is `iptables`."""
    name = unique_name()
    for program in ("", "-restore"):
        link = tmp_path / f"iptables{program}"
        link.symlink_to(f"/usr/sbin/iptables-{request.param}{program}")

    def run(script: str) -> str:
        words = ["nsenter", f"--net=/run/netns/{name}", "sh", "-c", script]
        path = {"PATH": f"{tmp_path}:/usr/sbin:/usr/bin:/sbin:/bin"}
        return subprocess.run(
            words, env=path, capture_output=True, text=True, timeout=60, check=True
        ).stdout

    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        run(SHOW)
        yield run
    finally:
        subprocess.run(["ip", "netns", "delete", name], check=True)


@needs_namespaces
def test_rules_come_and_go_beside_others(run: Callable[[str], str]) -> None:
    """Given a rule of somebody else, and faults of two clusters, one with the other's name in its
    own. Expect each to remove its own rules, and the last one of a cluster its chains."""
    run("iptables -A INPUT -s 198.18.0.1 -j ACCEPT")
    before = run(SHOW)
    faults = [("ab-in", "partition-1"), ("ab", "partition-2"), ("ab", "partition-3")]
    for cluster, fault in faults:
        run(put(cluster, fault, RULES, None))
    rules = run(SHOW)
    assert [rules.count(fault) for _, fault in faults] == [3, 3, 3]
    assert rules.count("-j FL-ab-in\n") == 1
    for number, (cluster, fault) in enumerate(faults, 1):
        run(remove(cluster, fault, RULES, None))
        assert [run(SHOW).count(fault) for _, fault in faults] == [0] * number + [3] * (3 - number)
    assert run(SHOW) == before
