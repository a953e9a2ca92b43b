"""The life of a cluster's certificates, through `fab provision` over SSH."""

from __future__ import annotations

import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from provision.host.secrets import certificates
from tests.netns import TestCluster, ssh_cluster

pytestmark = pytest.mark.cluster

#: The output of Redis 7.2.6 when it is built without BUILD_TLS=yes.
WITHOUT_TLS = """#!/bin/sh
[ "$1" = --version ] && echo 'Redis server v=7.2.6' || echo '# Failed finding TLS support.'
"""


def etc(cluster: TestCluster) -> dict[Path, bytes]:
    paths = cluster.folder("h1").parent.glob("h?/etc/**/*")
    return {path: path.read_bytes() for path in paths if path.is_file()}


def connects(cluster: TestCluster) -> bool:
    """Return True if redis-cli on h2 completes a handshake with h1."""
    done = cluster.connector("h2").run(
        f"cd {cluster.folder('h2')}/etc && redis-cli -h 198.18.0.1 --tls --cacert tls/ca.crt"
        " --cert tls/host.crt --key secrets/client.key ping",
        check=False,
    )
    return "NOAUTH" in done.stdout


def test_certificates_are_created_renewed_and_removed(tmp_path: Path) -> None:
    redis = {"tls": True, "replication": "single"}
    with ssh_cluster(tmp_path, hosts=2, redis=redis, workers={"per_host": 1}) as cluster:
        # Given a Redis without TLS, expect a refusal before anything is created
        with tempfile.TemporaryDirectory(dir="/tmp") as folder:
            server = Path(folder, "redis-server")
            server.write_text(WITHOUT_TLS)
            for path in (server, server.parent):
                path.chmod(0o755)
            cluster.edit(lambda document: document["redis"].update(server=str(server)))
            assert "BUILD_TLS" in cluster.fab("provision", code=2).stderr
        assert not cluster.folder("h1").exists()

        # If the hosts are provisioned, expect private keys that stay out of the output
        cluster.edit(lambda document: document.update(redis=redis))
        shown = cluster.fab("provision", "--diff").stdout
        assert "PRIVATE KEY" not in shown
        assert "not encrypted" not in shown
        h1, inventory = cluster.folder("h1") / "etc", cluster.inventory
        keys = {p.stem: (p.owner(), p.stat().st_mode & 0o777) for p in h1.glob("secrets/*.key")}
        owners = {"ca": "root", "client": inventory.worker_user, "server": inventory.redis_user}
        assert keys == {name: (owner, 0o600) for name, owner in owners.items()}

        # If the authority has expired, expect --check to change nothing, and one run to renew it
        key, past = (h1 / "secrets/ca.key").read_bytes(), datetime(2020, 1, 1, tzinfo=UTC)
        for name in ("h1", "h2"):
            path = cluster.folder(name) / "etc/tls/ca.crt"
            path.write_bytes(certificates.for_authority(key, past).pem)
        assert not connects(cluster)
        soon, own = datetime.now(UTC) + timedelta(30), (h1 / "secrets/client.key").read_bytes()
        expiring = certificates.for_host("h1", "198.18.0.1", own, key, soon)
        (h1 / "tls/host.crt").write_bytes(expiring.pem)
        levels = {f["subject"]: f["level"] for f in cluster.json("doctor", code=1)["findings"]}
        assert levels["h1 CA certificate"] == levels["h2 CA certificate"] == "problem"
        assert (levels["h1 host certificate"], levels["h2 host certificate"]) == ("warning", "ok")
        before = etc(cluster)
        assert "ca.crt" in cluster.fab("provision", "--check").stdout
        assert etc(cluster) == before
        cluster.fab("provision")
        assert connects(cluster)
        assert [host["changed"] for host in cluster.json("provision")["hosts"].values()] == [0, 0]

        # If TLS is turned off, expect that it takes all hosts, leaves no keys, and prints a note
        cluster.edit(lambda document: document["redis"].update(tls=False))
        assert "h2" in cluster.fab("provision", "--limit", "h1", code=2).stderr
        assert "not encrypted" in cluster.fab("provision").stdout
        assert [path for path, content in etc(cluster).items() if b"-----BEGIN" in content] == []
