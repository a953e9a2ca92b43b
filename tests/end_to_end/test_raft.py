"""A provisioned Raft cluster, if the environment names a server and a module."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.end_to_end import test_tls as tls
from tests.end_to_end.conftest import Corpus
from tests.netns import netns_cluster
from tests.wc.support.raft_cluster import MODULE, SERVER

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(
        not {SERVER, MODULE} <= os.environ.keys(),
        reason=f"{SERVER} and {MODULE} do not name a Redis and RedisRaft's module",
    ),
]


@pytest.fixture
def raft() -> dict[str, str]:
    return {
        "replication": "raft",
        "raft_server": os.environ[SERVER],
        "raft_module": os.environ[MODULE],
    }


def test_a_cluster_is_formed_and_a_wiped_node_joins_again(
    tmp_path: Path, bible: Corpus, raft: dict[str, str]
) -> None:
    with netns_cluster(tmp_path, redis=raft) as cluster:
        # If it is provisioned; expect all nodes to take part, and a second run to change nothing
        cluster.fab("provision")
        assert cluster.fab("provision").stdout.count("changed=0 ") == 3
        assert "all 3 nodes connected" in cluster.fab("status").stdout
        # If the one that leads is killed again and again during a job; expect it to be exact
        leader = cluster.json("status")["replicas"]["h1"]["redis"]["raft"]["leader"]
        assert cluster.json("kill-redis", "--primary")["killed"][0]["host"] == leader
        cluster.fab("kill-redis", "--host", leader, "--every", "2", "--for", "20")
        cluster.fab("start-job", "--input", bible.glob, "--name", "killed", "--split-size", "20KB")
        cluster.fab("kill-redis", "--off", "--host", leader)
        assert cluster.json("verify")["verdict"] == "valid"
        # If a node loses its disk; expect it to join again, and provision to have nothing to do
        cluster.fab("wipe-redis", "--host", "h2", "--yes")
        assert "all 3 nodes connected" in cluster.fab("status").stdout
        assert cluster.fab("provision").stdout.count("changed=0 ") == 3
        assert cluster.json("verify")["verdict"] == "valid"
        # There are no checkpoints
        refused = cluster.fab("checkpoint", code=2)
        assert "no checkpoints" in refused.stderr


@pytest.mark.needs("tcpdump")
def test_tls(tmp_path: Path, folder: Path, raft: dict[str, str]) -> None:
    # Given a server and a module that were built with TLS, and a plaintext cluster
    with netns_cluster(tmp_path, redis=raft, workers=tls.WORKERS) as cluster:
        cluster.fab("provision")
        with tls.eavesdrop(cluster) as seen:
            tls.count_once(cluster, folder, "plain")
        assert "word" in seen

        # If TLS is turned on, the leader fails, and a wiped node joins again
        tls.switch_during_a_job(cluster, folder, tls=True)
        with tls.eavesdrop(cluster) as seen:
            cluster.fab("kill-redis", "--primary")
            tls.count_once(cluster, folder, "hidden")
            cluster.fab("wipe-redis", "--host", "h1", "--yes")
        # Expect unreadable traffic, and no way in without a certificate
        assert not seen
        assert tls.open_ports(cluster) == {cluster.inventory.redis.port}
        tls.assert_requires_a_certificate(cluster, cluster.inventory.redis.port)

        # If it is turned off again, expect every job to have survived
        tls.switch_during_a_job(cluster, folder, tls=False)
        for job in ("plain", "hidden"):
            assert cluster.json("top", "--job", job)["words"] == tls.COUNTS
