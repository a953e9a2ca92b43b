"""What is done to a Redis on a real cluster: the effect, the end, and what is refused."""

from __future__ import annotations

import math
import os
from typing import Any

import pytest
import redis

from faultline.faults.heal import heal
from faultline.faults.network import reachability
from provision.host.supervisord.supervision import supervisorctl
from provision.reporting.result import Listener
from tests.end_to_end.support import admin
from tests.faults.worker import records, timers
from tests.netns import TestCluster, poll
from wc.backends.redis import functions

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]
LONG = ("--for", "600")
LATE = 90  # what a loaded machine may add to a deadline, seconds


def pid(cluster: TestCluster) -> int:
    """0 while it does not run."""
    return cluster.programs("h1").get("redis", 0)


def run_id(client: redis.Redis) -> bytes | None:
    """Which life of the server it is; None while it does not answer."""
    try:
        return client.info("server")["run_id"]
    except (redis.ConnectionError, redis.BusyLoadingError):
        return None


def test_killed_again_and_again(cluster: TestCluster) -> None:
    """Given Redis killed every two seconds. Expect that to go on when the command has ended, to
    show as a fault, and to end with --off."""
    poll(lambda: pid(cluster))
    said = cluster.fab("kill-redis", "--every", "2", *LONG).stdout
    assert "h1 redis: killed by SIGKILL every 2 s for 600 s" in said
    assert "fab kill-redis --off --host h1" in said
    # supervisord says that it runs only when it has lived for a second: each may be missed
    seen: set[bytes | None] = set()
    poll(lambda: seen.add(run_id(admin(cluster, "h1"))) or len(seen - {None}) > 2)
    (record,) = records(cluster)
    assert record.startswith("kill-redis-redis-")
    assert len(cluster.json("kill-redis", "--off")["healed"]) == 1
    assert not records(cluster)
    assert not timers(cluster.name)
    poll(lambda: run_id(admin(cluster, "h1")))
    assert cluster.json("kill-redis", "--off")["healed"] == []


def test_stopped_until_its_deadline_and_until_start_redis(cluster: TestCluster) -> None:
    poll(lambda: pid(cluster))
    admin(cluster, "h1").set("{job}:probe", "kept")
    cluster.fab("stop-redis", *LONG)
    assert pid(cluster) == 0
    assert "redis is not running" in cluster.fab("kill-redis", code=1).stderr
    # Said again it has another deadline, and another end
    cluster.fab("stop-redis", "--for", "1")
    poll(lambda: not records(cluster), 1 + LATE)
    poll(lambda: pid(cluster))
    assert admin(cluster, "h1").get("{job}:probe") == b"kept"
    cluster.fab("stop-redis", *LONG)
    assert len(cluster.json("start-redis", "--host", "h1")["healed"]) == 1
    assert pid(cluster)
    assert "nothing to heal" in cluster.fab("start-redis").stdout


@pytest.mark.parametrize("kill", ["kill-redis", "kill --process redis"])
def test_start_redis_ends_a_lasting_kill(cluster: TestCluster, kill: str) -> None:
    poll(lambda: pid(cluster))
    cluster.fab(*kill.split(), *LONG)
    assert pid(cluster) == 0
    assert len(cluster.json("start-redis")["healed"]) == 1
    assert pid(cluster)


@pytest.mark.parametrize(
    ("begin", "end"), [("kill-redis", "kill-redis --off"), ("pause --process redis", "start-redis")]
)
def test_ending_the_wrong_fault_names_the_right_one(
    cluster: TestCluster, begin: str, end: str
) -> None:
    poll(lambda: pid(cluster))
    fault = cluster.json(*begin.split(), *LONG)["faults"][0]["id"]
    said = cluster.fab(*end.split()).stderr
    cluster.fab("heal", "--only", fault)
    assert f"`fab heal --only {fault}`" in said


def test_a_paused_redis_can_be_stopped(cluster: TestCluster) -> None:
    poll(lambda: pid(cluster))
    cluster.fab("pause", "--process", "redis", *LONG)
    cluster.fab("stop-redis", *LONG)
    assert pid(cluster) == 0
    poll(lambda: active(cluster) == ["stop-redis"])
    cluster.fab("start-redis")


def test_whatever_starts_a_stopped_redis_ends_its_fault(cluster: TestCluster) -> None:
    cluster.fab("stop-redis", *LONG)
    cluster.fab("provision")
    assert pid(cluster)
    assert (records(cluster), active(cluster)) == ([], [])
    # If somebody goes around faultline. Expect status to notice at once, and the history soon.
    cluster.fab("stop-redis", *LONG)
    cluster.connector("h1").run(f"{supervisorctl(str(cluster.folder('h1')))} start redis")
    assert cluster.json("status")["faults"] == []
    poll(lambda: not active(cluster))


def test_heal_does_not_wait_for_a_redis_that_a_fault_keeps_down(
    cluster: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reachability, "PROOF_SECONDS", math.inf)
    cluster.fab("stop-redis", *LONG)
    assert not heal(cluster.inventory, Listener(), [], every=False).answer["reachable"]


def active(cluster: TestCluster) -> list[str]:
    return [one["fault"] for one in cluster.json("faults")["faults"] if one["ended"] is None]


def test_wiped_while_it_saves(cluster: TestCluster) -> None:
    """Given a Redis with something on disk, and a process of its own that is just writing it once
    more. Expect it to run again with nothing but its functions, and the same users."""
    poll(lambda: pid(cluster))
    client = admin(cluster, "h1")
    client.mset({f"{{job}}:{i}": "lost" for i in range(1000)})
    client.save()
    users, before = _users(client), pid(cluster)
    client.config_set("rdb-key-save-delay", 10_000)
    client.bgsave()
    poll(lambda: client.info("persistence")["rdb_bgsave_in_progress"])
    said = cluster.fab("wipe-redis", code=2).stderr
    assert "--yes" in said
    found = cluster.json("wipe-redis", "--host", "h1", "--yes")
    assert found["wiped"] == [{"host": "h1", "target": "redis", "pid": before}]
    assert not os.path.exists(f"/proc/{before}")
    client = admin(cluster, "h1")
    assert client.exists("{job}:0") == 0
    assert _users(client) == users
    assert [library[b"library_name"] for library in _libraries(client)] == [functions.NAME.encode()]
    assert not records(cluster)


def _users(client: redis.Redis) -> list[list[str]]:
    """Redis lists the commands of a user in any order."""
    return [sorted(user.split()) for user in client.acl_list()]


def _libraries(client: redis.Redis) -> list[dict[bytes, Any]]:
    found = client.function_list()
    return [dict(zip(row[::2], row[1::2], strict=True)) for row in found]
