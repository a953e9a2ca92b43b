"""How the driver schedules Redis checkpoints and records their results."""

import os
import threading
from contextlib import closing, contextmanager

import pytest

from tests.wc.support.cluster import eventually
from wc.backends.modes import own_server
from wc.host import config
from wc.replication import checkpoints
from wc.replication.checkpoints import MEASURED_BYTES, CheckpointLoop


def history(cluster):
    return checkpoints.history(cluster.node("h1").folder / "jobs")


# These tests cover when checkpoints are taken.


def start_loop(cluster, is_publishing=lambda: False):
    cluster.client("h1").config_set("hz", 100)  # makes Redis notice sooner that a save is done
    return cluster.call(
        "h1", lambda settings: CheckpointLoop(settings, threading.Event(), is_publishing).run()
    )


def run_for(cluster, loop, seconds):
    """Run the checkpoint loop. The simulated clock is paused while Redis is saving."""
    client = cluster.client("h1")
    for _ in range(seconds * 10):
        loop.run()
        eventually(
            lambda: not client.info("persistence")["rdb_bgsave_in_progress"], "Redis has saved"
        )
        cluster.clock.advance(0.1)


@pytest.mark.cluster
def test_a_checkpoint_is_taken_only_if_the_data_has_changed(make_stepped):
    cluster = make_stepped(nodes=1, checkpoint_seconds=1.0)
    client, loop = cluster.client("h1"), start_loop(cluster)
    client.set("{job}:key", "old")
    run_for(cluster, loop, seconds=5)
    assert len(history(cluster)) == 1

    client.set("{job}:key", "new")
    run_for(cluster, loop, seconds=2)
    assert len(history(cluster)) == 2
    cluster.restart_redis("h1")
    assert client.get("{job}:key") == b"new"


@pytest.mark.cluster
def test_a_checkpoint_is_postponed_while_the_driver_is_publishing(make_stepped):
    cluster = make_stepped(nodes=1, checkpoint_seconds=1.0)
    is_publishing = True
    loop = start_loop(cluster, lambda: is_publishing)
    cluster.client("h1").set("{job}:key", "value")
    run_for(cluster, loop, seconds=5)
    assert history(cluster) == []

    is_publishing = False
    run_for(cluster, loop, seconds=1)
    assert len(history(cluster)) == 1


@pytest.mark.cluster
@pytest.mark.parametrize(("by_cost", "taken"), [(True, 0), (False, 1)])
def test_a_large_checkpoint_is_postponed_only_if_cost_based_scheduling_is_enabled(
    make_stepped, by_cost, taken
):
    cluster = make_stepped(nodes=1, checkpoint_seconds=1.0, checkpoint_by_cost=by_cost)
    client, loop = cluster.client("h1"), start_loop(cluster)
    # With cost-based scheduling, this much data postpones the checkpoint by about 6 s.
    client.setrange("{job}:large", MEASURED_BYTES, "x")
    run_for(cluster, loop, seconds=3)
    assert len(history(cluster)) == taken

    client.delete("{job}:large")
    run_for(cluster, loop, seconds=2)
    assert len(history(cluster)) == taken + 1


# These tests cover how the result of a checkpoint is recorded.


@pytest.fixture
def host(make_cluster, tmp_path):
    """A one-host cluster with the dump file and the Redis log at their provisioned paths."""
    cluster = make_cluster(nodes=1, data=str(tmp_path))
    folder = cluster.node("h1").folder
    (tmp_path / "redis").symlink_to(folder)
    (tmp_path / "log").mkdir()
    (tmp_path / "log/redis.log").symlink_to(folder / "redis.said")
    cluster.client("h1").config_set("hz", 100)
    return cluster


def take_checkpoint(host):
    settings = config.load(host.node("h1").config_path)
    with closing(own_server(settings, "driver")) as server:
        return checkpoints.take(server, settings)


@contextmanager
def failing_saves(host):
    """Make checkpoints fail by putting a directory in the place of the dump file."""
    dump = host.node("h1").folder / "dump.rdb"
    dump.unlink(missing_ok=True)
    dump.mkdir()
    yield
    dump.rmdir()


@pytest.mark.cluster
def test_the_size_and_duration_of_a_checkpoint_are_recorded(host):
    host.client("h1").set("{job}:counts", os.urandom(100_000))
    take_checkpoint(host)
    (checkpoint,) = history(host)
    assert checkpoint["error"] == ""
    assert checkpoint["bytes"] == (host.node("h1").folder / "dump.rdb").stat().st_size > 100_000
    assert checkpoint["fork_milliseconds"] > 0
    assert checkpoint["milliseconds"] >= 0


@pytest.mark.cluster
def test_a_failed_checkpoint_is_recorded_with_the_error_from_the_redis_log(host):
    node = host.node("h1")
    with failing_saves(host):
        error = host.ask(node, "checkpoint")["error"]
    assert "Error moving temp DB file" in error
    assert host.ask(node, "checkpoint")["error"] == ""
    assert [entry["error"] for entry in host.ask(node, "state")["checkpoints"]] == [error, ""]


@pytest.mark.cluster
@pytest.mark.parametrize("is_back", [True, False], ids=["restarted", "still down"])
def test_a_checkpoint_fails_if_redis_is_killed_while_saving(make_stepped, is_back):
    cluster = make_stepped(nodes=1)
    client = cluster.client("h1")
    client.set("{job}:key", "value")
    client.config_set("rdb-key-save-delay", 600_000_000)  # in microseconds
    cluster.call("h1", lambda _: take_checkpoint(cluster)).run()
    assert client.info("persistence")["rdb_bgsave_in_progress"]

    cluster.node("h1").kill_redis()
    if is_back:
        cluster.restart_redis("h1")

    (checkpoint,) = cluster.wait_until(lambda: history(cluster), "the checkpoint is recorded")
    assert checkpoint["error"]


@pytest.mark.cluster
def test_a_checkpoint_that_is_cut_short_by_a_shutdown_is_not_shown_as_a_failure(make_stepped):
    cluster = make_stepped(nodes=1)
    node, client = cluster.node("h1"), cluster.client("h1")
    cluster.reset(data=str(node.folder))
    (node.folder / "log").mkdir()
    (node.folder / "log/redis.log").symlink_to(node.folder / "redis.said")
    client.set("{job}:key", "value")
    client.config_set("rdb-key-save-delay", 600_000_000)
    taking = cluster.call("h1", lambda _: take_checkpoint(cluster) and 0)
    taking.run()

    node.server.terminate()
    node.server.wait()

    cluster.wait_until(lambda: taking.returncode is not None, "the checkpoint has ended")
    assert history(cluster) == []


@pytest.mark.cluster
def test_the_history_keeps_the_latest_checkpoints_and_the_last_successful_one(host, monkeypatch):
    monkeypatch.setattr(checkpoints, "KEPT", 2)
    succeeded = [take_checkpoint(host).at for _ in range(3)]
    assert [entry["at"] for entry in history(host)] == succeeded[1:]
    with failing_saves(host):
        failed = [take_checkpoint(host).at for _ in range(3)]
    assert [entry["at"] for entry in history(host)] == [succeeded[-1], failed[-1]]


def test_a_failed_tls_handshake_is_not_mistaken_for_a_checkpoint_error():
    log = (
        "364:M 28 Dec 2026 09:20:20.442 # Error accepting a client connection: unexpected eof\n"
        "364:M 28 Dec 2026 09:20:21.001 # Background saving error\n"
    )
    assert checkpoints.WARNING.findall(log) == [("M", "Background saving error")]
