"""Checkpoints of a real Redis: when one is begun, what is recorded of it, and of one that fails."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import pytest

from tests.wc.support.cluster import Cluster, Node, eventually
from wc.backends.modes import own_server
from wc.core import config as configuration
from wc.core.config import Config
from wc.driver.checkpoint_loop import CheckpointLoop
from wc.replication import checkpoints

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A host with a Redis, in the places where a provisioned one has them."""
    folder = tmp_path_factory.mktemp("one")
    with Cluster(folder, nodes=1, data=str(folder / "h1")) as cluster:
        node = cluster.nodes[0]
        (node.folder / "redis").symlink_to(node.folder)
        (node.folder / "log").mkdir()
        (node.folder / "log" / "redis.log").symlink_to(node.folder / "redis.said")
        yield cluster


@pytest.fixture
def node(one: Cluster) -> Iterator[Node]:
    node = one.nodes[0]
    yield node
    (node.folder / "jobs" / checkpoints.NAME).unlink(missing_ok=True)


def config(node: Node, **changes: Any) -> Config:
    return msgspec.structs.replace(configuration.load(node.config_path), **changes)


def history(node: Node) -> list[dict[str, Any]]:
    return checkpoints.history(node.folder / "jobs")


@contextmanager
def loop(
    node: Node, seconds: float, is_publishing: Callable[[], bool] = lambda: False, **changes: Any
) -> Iterator[None]:
    stop = threading.Event()
    thread = CheckpointLoop(
        config(node, checkpoint_seconds=seconds, **changes), stop, is_publishing
    )
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def wait_for_looks(client: Any) -> None:
    """Wait until the driver has looked for changes several times more."""

    def asked() -> int:
        return client.info("commandstats")["cmdstat_info"]["calls"]

    client.info()  # the statistics have a command only after its first call
    before = asked()
    eventually(lambda: asked() > 2 * before + 50, "the driver has looked several times")


@contextmanager
def no_room(node: Node) -> Iterator[None]:
    """There is a folder in the place of the file."""
    dump = node.folder / "dump.rdb"
    dump.unlink(missing_ok=True)
    (dump / "full").mkdir(parents=True)
    try:
        yield
    finally:
        (dump / "full").rmdir()
        dump.rmdir()


def test_a_checkpoint_is_taken_when_something_has_changed(one: Cluster, node: Node) -> None:
    client = one.client("h1")
    client.set("{job}:counts", os.urandom(100_000))
    # Given a driver that looks again and again
    with loop(node, 0.02):
        # Expect one checkpoint, with what it cost
        eventually(lambda: history(node), "a checkpoint")
        wait_for_looks(client)
        (checkpoint,) = history(node)
        assert checkpoint["error"] == ""
        assert checkpoint["bytes"] == (node.folder / "dump.rdb").stat().st_size > 100_000
        assert checkpoint["fork_milliseconds"] > 0
        assert checkpoint["milliseconds"] >= 0
        # And the next one after the next change
        client.set("{job}:probe", "1")
        eventually(lambda: len(history(node)) == 2, "a second checkpoint")
    # And Redis to come back with it
    node.kill_redis()
    node.start_redis()
    eventually(lambda: one.client("h1").get("{job}:probe") == b"1", "Redis has its checkpoint")


def test_a_checkpoint_waits_while_the_driver_publishes(one: Cluster, node: Node) -> None:
    client, publishing = one.client("h1"), threading.Event()
    publishing.set()
    client.set("{job}:probe", "2")
    with loop(node, 0.02, publishing.is_set):
        wait_for_looks(client)
        assert history(node) == []
        publishing.clear()
        eventually(lambda: history(node), "a checkpoint")


def test_a_costly_checkpoint_waits_unless_its_time_is_given(one: Cluster, node: Node) -> None:
    # Given a Redis whose checkpoint is worth it only after half a minute
    client = one.client("h1")
    client.setrange("{job}:large", 200 << 20, "x")
    with loop(node, 0.02, checkpoint_by_cost=True):
        wait_for_looks(client)
        assert history(node) == []
        # If it holds little; expect the checkpoint soon
        client.delete("{job}:large")
        eventually(lambda: history(node), "a checkpoint")
    # Expect a number to mean that time, whatever the cost
    client.setrange("{job}:large", 200 << 20, "x")
    with loop(node, 0.02):
        eventually(lambda: len(history(node)) == 2, "the large checkpoint", seconds=25)
    client.delete("{job}:large")


def test_a_checkpoint_that_fails_is_recorded_with_the_words_of_redis(
    one: Cluster, node: Node
) -> None:
    with no_room(node):
        failed = one.ask(node, "checkpoint")
        assert "Error moving temp DB file" in failed["error"]
    # If it is gone. Expect the next one to succeed, and both to be known
    assert one.ask(node, "checkpoint")["error"] == ""
    kept = one.ask(node, "state")["checkpoints"]
    assert [found["error"] for found in kept] == [failed["error"], ""]


def test_redis_is_killed_in_the_middle_of_a_checkpoint(one: Cluster, node: Node) -> None:
    client = one.client("h1")
    client.mset({f"{{job}}:{n}": "1" for n in range(1000)})
    client.config_set("rdb-key-save-delay", "1000000")  # a second a key
    server, taken = own_server(config(node), "driver"), list[checkpoints.Checkpoint]()
    thread = threading.Thread(target=lambda: taken.append(checkpoints.take(server, config(node))))
    thread.start()
    eventually(lambda: client.info("persistence")["rdb_bgsave_in_progress"], "it is saving")
    # If Redis dies there, and another is there at once
    node.kill_redis()
    node.start_redis()
    thread.join()
    server.close()
    # Expect that to be no checkpoint
    (recorded,) = history(node)
    assert recorded["error"] == taken[0].error != ""


def test_the_latest_are_kept_and_the_last_good_one(
    one: Cluster, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "KEPT", 2)
    server = own_server(config(node), "driver")
    times = [checkpoints.take(server, config(node)).at for _ in range(3)]
    assert [found["at"] for found in history(node)] == times[1:]
    # Given more that fail than are kept
    with no_room(node):
        times += [checkpoints.take(server, config(node)).at for _ in range(3)]
    server.close()
    assert [found["at"] for found in history(node)] == [times[2], times[5]]


def test_a_failed_handshake_is_not_the_reason_for_a_failed_checkpoint() -> None:
    # Given two warnings in the log, expect only the one about saving to be a candidate
    log = (
        "364:M 28 Dec 2026 09:20:20.442 # Error accepting a client connection: unexpected eof\n"
        "364:M 28 Dec 2026 09:20:21.001 # Background saving error\n"
    )
    assert checkpoints.WARNING.findall(log) == [("M", "Background saving error")]
