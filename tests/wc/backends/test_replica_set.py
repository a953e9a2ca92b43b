"""How long a ReplicaSet waits for slow replicas."""

from __future__ import annotations

import time
from collections import defaultdict
from concurrent.futures import Future
from itertools import count

import pytest
import redis

from wc.backends.redis.replica import Replica
from wc.backends.replica_set import GRACE_SECONDS, WATCH_SECONDS, ReplicaSet

pytestmark = pytest.mark.cluster


def test_a_driver_waits_longer_for_a_replica_after_measuring_its_latency(stepped, monkeypatch):
    """With a fixed grace period, a replica with high latency would never be repaired."""
    execute, responders = redis.Redis.execute_command, []

    def execute_with_latency(client, *args, **options):
        if client.connection_pool.connection_kwargs["port"] == stepped.node("h3").port:
            time.sleep(2 * GRACE_SECONDS)
        return execute(client, *args, **options)

    def ping_twice(config):
        replicas = ReplicaSet(config, "driver")
        replicas.watch("driver")  # starts measuring each replica's round-trip time
        for _ in range(2):
            responders.append(sorted(replicas.ask_all(lambda replica: replica.client.ping())))
            time.sleep(5 * WATCH_SECONDS)

    with monkeypatch.context() as patch:
        patch.setattr(redis.Redis, "execute_command", execute_with_latency)
        stepped.call("h1", ping_twice)
        stepped.wait_until(lambda: len(responders) == 2, "both pings finish")
    assert responders == [["h1", "h2"], ["h1", "h2", "h3"]]


def test_late_replicas_are_marked_as_slow_in_the_order_in_which_they_were_asked(
    stepped, monkeypatch
):
    """Each one starts a thread, so any other order would keep a simulation from being replayed."""
    marked = []
    monkeypatch.setattr(Replica, "mark_slow", lambda replica: marked.append(replica.name))
    # A set would list the calls from last to first.
    hashes = defaultdict(count(2, step=-1).__next__)
    monkeypatch.setattr(Future, "__hash__", lambda call: hashes[id(call)])

    stepped.network.partition("h1")
    command = stepped.call("h1", lambda config: ReplicaSet(config, "driver").ping())
    stepped.wait_until(lambda: command.returncode is not None, "the ping finishes")
    assert marked == ["h2", "h3"]
