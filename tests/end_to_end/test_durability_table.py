"""Redis loses by a kill and by a power cut what the table in docs/replication.md says.

The cluster has one host, and the keys belong to no job: nothing can fill them in again.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from redis import RedisError

from tests.disks import give_disks
from tests.end_to_end.support import admin
from tests.netns import TestCluster, netns_cluster, poll

pytestmark = pytest.mark.cluster
#: Redis' child process waits so long at each key, so it is still saving when the power is cut.
KEY_MICROSECONDS = 600_000_000


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    with netns_cluster(tmp_path_factory.mktemp("table"), hosts=1, workers={"per_host": 1}) as one:
        give_disks(one, "128MiB")
        yield one


def redis_answers(cluster: TestCluster) -> bool:
    """A Redis whose process is running may not have opened its port or loaded its data yet."""
    try:
        return bool(admin(cluster, "h1").ping())
    except RedisError:
        return False


@pytest.mark.parametrize(
    ("table", "kept"),
    [
        ({"durability": "none"}, {b"saved"}),
        ({"durability": "checkpoint", "checkpoint_seconds": 3600}, {b"saved"}),
        ({"durability": "aof", "aof_fsync": "always"}, {b"saved", b"later", b"last"}),
    ],
    ids=["none", "checkpoint", "always"],
)
def test_a_row(alone: TestCluster, table: dict[str, object], kept: set[bytes]) -> None:
    alone.edit(lambda document: document.update(redis=table))
    alone.fab("provision")
    for fault in ("power-cut", "kill-redis"):
        # Given writes before a checkpoint, and after it
        key, redis = f"{table['durability']}:{fault}", admin(alone, "h1")
        redis.sadd(key, "saved")
        alone.fab("checkpoint")
        redis.sadd(key, "later")
        if fault == "power-cut":  # in the middle of the next checkpoint, or of the log's rewrite
            redis.config_set("rdb-key-save-delay", KEY_MICROSECONDS)
            redis.execute_command("BGREWRITEAOF" if table["durability"] == "aof" else "BGSAVE")
        redis.sadd(key, "last")
        alone.fab(fault)
        alone.fab("wait-ready")
        poll(lambda: redis_answers(alone))
        assert admin(alone, "h1").smembers(key) == kept, fault
