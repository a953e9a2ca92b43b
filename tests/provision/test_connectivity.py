"""`provision` notices firewalls between hosts, and does not mistake anything else for one."""

from __future__ import annotations

from pathlib import Path

import pytest

from provision.agent.programs import stopping
from tests.netns import netns_cluster

pytestmark = pytest.mark.cluster


def test_only_a_firewall_fails_provisioning(tmp_path: Path) -> None:
    with netns_cluster(tmp_path, redis={"replication": "wait"}, workers={"per_host": 1}) as cluster:

        def notes(*options: str) -> str:
            return " ".join(cluster.json("provision", *options).get("notes", []))

        def iptables(host: str, rule: str) -> None:
            cluster.fab("exec", "--host", host, f"iptables {rule}")

        # If a host does not exist yet, expect success with a note
        assert "h3 (not provisioned)" in notes("--limit", "h1,h2")
        cluster.fab("provision")

        # If a partition is active, expect the same
        cluster.fab("partition", "--isolate", "h3", "--for", "600", "--unmeasured")
        assert "h3 (active partition fault)" in notes("--check")
        cluster.fab("heal")

        # Given one firewall that drops packets, and another that imitates a closed port
        iptables("h2", "-A INPUT -s 198.18.0.3 -p tcp --dport 26379 -j DROP")
        iptables("h3", "-A INPUT -s 198.18.0.2 -p tcp --dport 6379 -j REJECT")
        # Expect errors that name the hosts and ports
        hosts = cluster.json("provision", code=1)["hosts"]
        assert not hosts["h1"]["failed"]
        assert "h3 cannot connect to h2 at 198.18.0.2:26379" in hosts["h2"]["error"]
        assert "h2 cannot connect to h3 at 198.18.0.3:6379" in hosts["h3"]["error"]
        assert "Allow TCP port 6379" in hosts["h3"]["error"]

        # If --limit excludes the blocked links, and a port really is closed, expect only a note
        stopping.stop(str(cluster.folder("h3")), ["sentinel"])
        assert "h3 (not listening on port 26379)" in notes("--limit", "h1")
