"""A provisioned Raft cluster, if the environment names a server and a module."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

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


def test_a_cluster_is_formed_and_a_wiped_node_joins_again(tmp_path: Path, bible: Corpus) -> None:
    raft = {
        "replication": "raft",
        "raft_server": os.environ[SERVER],
        "raft_module": os.environ[MODULE],
    }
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
