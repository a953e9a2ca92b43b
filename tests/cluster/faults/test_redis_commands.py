"""Killing, stopping and wiping the Redis server of a real cluster."""

from __future__ import annotations

import math
import os

import pytest
import redis

from faultline.cluster.faults.heal import heal
from faultline.cluster.faults.network import reachability
from faultline_common.reporting.result import Listener
from provision.agent.programs import supervisord
from tests.cluster.faults.commands import active_faults, errors_of, run
from tests.cluster.faults.worker import records, timers
from tests.end_to_end.support import admin
from tests.support.netns import poll
from wc.crdt.library import NAME

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]


@pytest.fixture(autouse=True)
def redis_is_running(cluster):
    poll(lambda: redis_pid(cluster))


def redis_pid(cluster):
    """Return the PID of Redis, or 0 if it is not running."""
    return cluster.programs("h1").get("redis", 0)


def run_id(cluster):
    """Return an ID that changes whenever Redis restarts, or None if Redis does not respond."""
    try:
        return admin(cluster, "h1").info("server")["run_id"]
    except (redis.ConnectionError, redis.BusyLoadingError):
        return None


def test_kill_redis_with_an_interval_repeats_until_it_is_turned_off(cluster):
    log = cluster.folder("h1") / "log/supervisord.log"
    starts = log.read_text().count("spawned: 'redis'")
    output = cluster.fab("kill-redis", "--every", "2", "--for", "600").stdout
    assert "h1 redis: killed by SIGKILL every 2 s for 600 s" in output
    assert "fab kill-redis --off --host h1" in output
    poll(lambda: log.read_text().count("spawned: 'redis'") >= starts + 3)
    (record,) = records(cluster)
    assert record.startswith("kill-redis-redis-")

    assert len(run(cluster, "kill-redis --off")["healed"]) == 1
    assert not records(cluster)
    poll(lambda: not timers(cluster.name))
    poll(lambda: run_id(cluster))
    assert run(cluster, "kill-redis --off")["healed"] == []


def test_a_stopped_redis_restarts_with_its_data_when_the_fault_expires(cluster):
    poll(lambda: run_id(cluster))
    admin(cluster, "h1").set("{job}:probe", "kept")
    run(cluster, "stop-redis --for 10m")
    assert redis_pid(cluster) == 0
    assert "redis is not running" in errors_of(run(cluster, "kill-redis", code=1))

    # A second `stop-redis` replaces the first one, so the shorter deadline applies.
    run(cluster, "stop-redis --for 0.1")
    poll(lambda: not records(cluster) and run_id(cluster))
    assert admin(cluster, "h1").get("{job}:probe") == b"kept"


def test_redis_can_be_started_after_it_was_paused_and_then_stopped(cluster):
    run(cluster, "pause --process redis --for 10m")
    run(cluster, "stop-redis --for 10m")
    assert redis_pid(cluster) == 0
    poll(lambda: active_faults(cluster) == [("h1", "stop-redis")])
    assert len(run(cluster, "start-redis --host h1")["healed"]) == 1
    assert redis_pid(cluster)
    assert "nothing to heal" in cluster.fab("start-redis").stdout


def test_starting_redis_heals_the_fault_that_killed_it(cluster):
    (fault,) = run(cluster, "kill-redis --for 10m")["faults"]
    assert redis_pid(cluster) == 0
    # `--off` heals only repeating faults (`--every`), so the command suggests `fab heal` instead.
    assert f"`fab heal --only {fault['id']}`" in cluster.fab("kill-redis", "--off").stderr
    assert run(cluster, "start-redis")["healed"] == [fault["id"]]
    assert redis_pid(cluster)


def test_starting_a_paused_redis_prints_how_to_heal_the_fault(cluster):
    (fault,) = run(cluster, "pause --process redis --for 10m")["faults"]
    assert f"`fab heal --only {fault['id']}`" in cluster.fab("start-redis").stderr


def test_starting_redis_through_supervisord_ends_the_fault_that_stopped_it(cluster):
    run(cluster, "stop-redis --for 10m")
    folder = str(cluster.folder("h1"))
    supervisord.start(folder, supervisord.info(folder, "redis"))
    poll(lambda: redis_pid(cluster) and run_id(cluster))
    assert run(cluster, "status")["faults"] == []
    poll(lambda: not records(cluster))
    assert active_faults(cluster) == []


def test_heal_does_not_wait_for_redis_while_a_fault_keeps_it_down(cluster, monkeypatch):
    monkeypatch.setattr(reachability, "CONNECTIVITY_SECONDS", math.inf)
    run(cluster, "stop-redis --for 10m")
    assert not heal(cluster.inventory, Listener(), [], every=False).answer["reachable"]


def test_wiping_redis_deletes_the_data_even_during_a_background_save(cluster):
    """The ACL users and the function library should survive the wipe."""
    poll(lambda: run_id(cluster))
    client = admin(cluster, "h1")
    client.mset({f"{{job}}:{number}": "lost" for number in range(1000)})
    client.save()
    users, old = users_of(client), redis_pid(cluster)
    assert "--yes" in cluster.fab("wipe-redis", "--force", code=2).stderr

    # Delay the background save by one second per key, so that it cannot finish during the test.
    client.config_set("rdb-key-save-delay", 1_000_000)
    client.bgsave()
    poll(lambda: client.info("persistence")["rdb_bgsave_in_progress"])
    answer = run(cluster, "wipe-redis --host h1 --yes --force")

    assert answer["wiped"] == [{"host": "h1", "target": "redis", "pid": old}]
    assert not os.path.exists(f"/proc/{old}")
    client = admin(cluster, "h1")
    assert client.exists("{job}:0") == 0
    assert users_of(client) == users
    libraries = [dict(zip(row[::2], row[1::2], strict=True)) for row in client.function_list()]
    assert [library[b"library_name"] for library in libraries] == [NAME.encode()]
    assert not records(cluster)


def users_of(client):
    """Return each user's ACL rules. They are sorted, because Redis lists them in any order."""
    return [sorted(user.split()) for user in client.acl_list()]
