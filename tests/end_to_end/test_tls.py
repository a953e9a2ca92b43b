"""TLS in the default replication mode. test_replication.py and test_raft.py cover other modes."""

import pytest

from tests.end_to_end import tls
from tests.end_to_end.test_connect import follow_instructions
from tests.support.netns import netns_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.needs("tcpdump")]


def test_traffic_is_encrypted_when_tls_is_enabled(tmp_path, folder):
    """Turning TLS on or off during a job must not lose any counts."""
    with netns_cluster(
        tmp_path,
        2,
        redis={"durability": "none"},  # jobs survive a restart only if `provision` saves them
        workers={"per_host": 1},
        repair={"interval_seconds": 0},
    ) as cluster:
        cluster.fab("provision")
        with tls.eavesdrop(cluster) as seen:
            tls.count_once(cluster, folder, "plain")
        assert {"word", "driver"} <= seen

        tls.switch_during_a_job(cluster, folder, tls=True)
        with tls.eavesdrop(cluster) as seen:
            tls.count_once(cluster, folder, "hidden")
        assert not seen
        assert tls.open_ports(cluster) == {cluster.inventory.redis.port}
        tls.assert_requires_a_certificate(cluster, cluster.inventory.redis.port)
        assert f"{tls.WORD}\n2\none\n1\n" in follow_instructions(cluster, "hidden")

        tls.switch_during_a_job(cluster, folder, tls=False)
        for job in ("plain", "hidden"):
            assert cluster.json("top", "--job", job)["words"] == tls.COUNTS
