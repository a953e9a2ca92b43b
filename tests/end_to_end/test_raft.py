"""A provisioned Raft cluster. These tests need Redis and RedisRaft, both built with TLS."""

import os

import pytest

from tests.end_to_end import tls
from tests.netns import netns_cluster
from tests.wc.support.raft_cluster import MODULE, SERVER

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(
        not {SERVER, MODULE} <= os.environ.keys(),
        reason=f"needs RedisRaft (set {SERVER} and {MODULE})",
    ),
]


@pytest.fixture
def raft():
    return {
        "replication": "raft",
        "raft_server": os.environ[SERVER],
        "raft_module": os.environ[MODULE],
    }


def test_a_raft_cluster_survives_a_killed_leader_and_a_wiped_node(tmp_path, bible, raft):
    with netns_cluster(tmp_path, redis=raft) as cluster:
        cluster.fab("provision")
        assert cluster.fab("provision").stdout.count("changed=0 ") == 3
        assert "all 3 nodes connected" in cluster.fab("status").stdout
        assert "no checkpoints" in cluster.fab("checkpoint", code=2).stderr

        # Kill the leader's Redis repeatedly during a job.
        leader = cluster.json("status")["replicas"]["h1"]["redis"]["raft"]["leader"]
        assert cluster.json("kill-redis", "--primary")["killed"][0]["host"] == leader
        cluster.fab("wait-ready")
        cluster.fab("kill-redis", "--host", leader, "--every", "2", "--for", "20")
        cluster.fab("start-job", "--input", bible.glob, "--name", "killed", "--split-size", "20KB")
        cluster.fab("kill-redis", "--off", "--host", leader)
        assert cluster.json("verify")["verdict"] == "valid"

        # A wiped node rejoins without any help from `provision`.
        cluster.fab("wipe-redis", "--host", "h2", "--yes")
        assert "all 3 nodes connected" in cluster.fab("status").stdout
        assert cluster.fab("provision").stdout.count("changed=0 ") == 3
        assert cluster.json("verify")["verdict"] == "valid"


@pytest.mark.needs("tcpdump")
def test_raft_traffic_is_encrypted_when_tls_is_enabled(tmp_path, folder, raft):
    """The test turns TLS on and off while jobs are running, and checks that no counts are lost."""
    with netns_cluster(tmp_path, redis=raft, workers={"per_host": 1}) as cluster:
        cluster.fab("provision")
        with tls.eavesdrop(cluster) as seen:
            tls.count_once(cluster, folder, "plain")
        assert "word" in seen

        # With TLS on, no secret may leak, even during an election or while a wiped node rejoins.
        tls.switch_during_a_job(cluster, folder, tls=True)
        with tls.eavesdrop(cluster) as seen:
            cluster.fab("kill-redis", "--primary")
            tls.count_once(cluster, folder, "hidden")
            cluster.fab("wipe-redis", "--host", "h1", "--yes")
        assert not seen
        assert tls.open_ports(cluster) == {cluster.inventory.redis.port}
        tls.assert_requires_a_certificate(cluster, cluster.inventory.redis.port)

        tls.switch_during_a_job(cluster, folder, tls=False)
        for job in ("plain", "hidden"):
            assert cluster.json("top", "--job", job)["words"] == tls.COUNTS
