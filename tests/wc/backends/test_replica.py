"""Detecting changes to a running Redis server's data and settings."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

import pytest

from wc.backends.redis import running_settings

pytestmark = pytest.mark.cluster


def test_the_data_version_changes_when_redis_writes_saves_or_restarts(one_host, monkeypatch):
    # The version also changes once a minute, so stop the clock.
    monkeypatch.setattr("wc.backends.redis.replica.time", SimpleNamespace(monotonic=lambda: 0.0))
    client, node = one_host.client("h1"), one_host.node("h1")
    with closing(one_host.replicas().all[0]) as replica:
        versions = [replica.version()]
        client.get("key")
        assert replica.version() == versions[0]
        client.set("key", "value")
        versions.append(replica.version())
        client.save()
        versions.append(replica.version())
        node.kill_redis()
        node.start_redis()
        one_host.load(node)  # this waits until Redis has loaded its data
        versions.append(replica.version())
    assert len(set(versions)) == 4


def test_settings_and_users_are_restored_if_they_were_changed_at_run_time(one_host):
    client, path = one_host.client("h1"), one_host.nodes[0].folder / "redis.conf"
    path.write_text(path.read_text() + "maxmemory 0mb\n")
    run = running_settings.transaction_on(client)
    assert running_settings.changed(run, path) == []
    client.config_set("save", "3 1", "maxmemory", "1gb")
    client.execute_command("ACL", "SETUSER", "worker", "-xreadgroup")
    client.execute_command("ACL", "SETUSER", "other", "on")
    changed = ["save", "maxmemory", "user other", "user worker"]
    assert running_settings.changed(run, path) == changed
    assert running_settings.restore(client, path) == changed
    assert running_settings.changed(run, path) == []
