"""Waking idle workers, and deleting jobs."""

from __future__ import annotations

import inspect
import threading

import pytest
import redis

from tests.wc.support.cluster import Cluster
from wc.backends.redis.job_registry import JobRegistry
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica

pytestmark = pytest.mark.cluster

#: A timeout, in seconds, that is too long to expire during a test.
LONG = 50.0


def test_a_worker_sees_each_wake_up_once_even_if_it_was_not_waiting(replica: Replica) -> None:
    registry = replica.registry
    registry.wake("job")
    seen = registry.wait(LONG, b"0")

    # Two wake-ups arrive while the worker is busy. They end its next wait, but not the one after.
    registry.wake("job")
    registry.wake("job")
    last = registry.wait(LONG, seen)
    assert registry.wait(0.05, last) == last != seen

    # A wake-up also ends a wait that is in progress.
    timer = threading.Timer(0.05, registry.wake, ("job",))
    timer.start()
    assert registry.wait(LONG, last) != last
    timer.join()


def test_a_job_can_be_deleted_when_redis_is_out_of_memory(one_host: Cluster) -> None:
    client = one_host.client("h1")
    registry, keys = JobRegistry(client), JobKeys("full")
    # Use SETRANGE to create a 10 MB value. SET would need a large input buffer, and Redis could
    # drop back below the memory limit at any moment by freeing that buffer.
    client.setrange(keys.base("h1"), 10_000_000, "x")
    client.config_set("maxmemory", client.info("memory")["used_memory"] - 1_000_000)
    try:
        with pytest.raises(redis.ResponseError, match="maxmemory"):
            client.set(keys.published, "state")
        registry.delete({"full": ["h1"]})
        assert not client.exists(keys.base("h1"))
        assert registry.deleted()["full"] == ["h1"]
        client.set(keys.published, "state")
    finally:
        client.config_set("maxmemory", 0)

    # A purge removes any keys that were written after the job was deleted.
    registry.purge({"full": ["h1"]})
    assert not [*client.scan_iter(match="{full}*")]


def test_every_job_key_is_listed_for_deletion() -> None:
    keys = JobKeys("job")
    names = {key for key in vars(keys).values() if key.startswith("{job}:")}
    for name, method in inspect.getmembers(JobKeys):
        if (
            callable(method)
            and not name.startswith("_")
            and name not in ("results", "commit", "all")
        ):
            names.add(method(keys, "h1"))
    assert set(keys.all(["h1"])) == names
