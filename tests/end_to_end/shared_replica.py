"""A check that applies to both Raft and Sentinel, whose servers form one replica."""

from tests.end_to_end import tls
from tests.support.netns import poll


def check_reads_without_the_first_host(cluster, folder):
    def majority_has_a_leader():
        result = cluster.fab("kill-redis", "--primary", "--dry-run", code=(0, 2))
        return "h2 redis" in result.stdout or "h3 redis" in result.stdout

    tls.count_once(cluster, folder, "before-the-cut")
    cluster.fab("partition", "--isolate", "h1", "--for", "600", "--unmeasured")
    try:
        poll(majority_has_a_leader)
        status = cluster.json("status")
        top = cluster.json("top")
    finally:
        cluster.fab("heal")

    assert status["replicas"]["h1"]["read_by"] in ("h2", "h3")
    assert status["job"]["applied"] == status["job"]["total"] > 0
    assert top["words"] == tls.COUNTS
