"""A primary with replicas and Sentinels, of real processes: acknowledged commits and failovers."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.wc.support.cluster import Node, Process, eventually
from tests.wc.support.sentinel_cluster import SentinelCluster, signal_server
from tests.wc.support.texts import write_files
from wc.backends.api import Commit, Rejected, Unavailable
from wc.backends.redis.keys import JobKeys
from wc.backends.replica_set import ReplicaSet
from wc.counts.delta import pack

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SentinelCluster]:
    """Three servers and three Sentinels for all tests of this module, in their order."""
    with SentinelCluster(tmp_path_factory.mktemp("trio"), down_after=1.0) as cluster:
        cluster.settled()
        yield cluster


def delta(word: str) -> bytes:
    return pack({word: 1})


def opened(trio: SentinelCluster) -> ReplicaSet:
    return trio.replicas("h2", "worker")


def test_the_replica_says_what_it_is_made_of(trio: SentinelCluster) -> None:
    primary = trio.settled()
    rows = {row["host"]: row for row in trio.replicas("h1").all[0].servers()}
    assert [name for name, row in rows.items() if row["role"] == "primary"] == [primary.name]
    assert {rows[node.name]["role"] for node in trio.others(primary)} == {"replica"}
    assert all(rows[node.name]["lag"] >= 0 for node in trio.others(primary))
    assert all(row["sentinel"] for row in rows.values())


def test_a_commit_that_too_few_servers_have_is_not_acknowledged(trio: SentinelCluster) -> None:
    # Given one commit that all have, and both replicas stopped; and a primary that takes writes
    primary = trio.settled()
    replica = opened(trio).all[0]
    one = [Commit(1, "", delta("one"))]
    assert replica.job("quorum").commit("h1", one, settle=False) == [True]
    trio.client(primary.name).config_set("min-replicas-to-write", 0)
    for node in trio.others(primary):
        signal_server(node, signal.SIGSTOP)
    try:
        # Expect a second commit to be refused
        with pytest.raises(Rejected, match=r"1 of 3 servers .* 2 s.* quorum is 2"):
            replica.job("quorum").commit("h1", [Commit(2, "", delta("two"))], settle=False)
        # And the first one too, which writes nothing, on a connection that has written nothing
        with pytest.raises(Rejected, match="1 of 3 servers"):
            opened(trio).all[0].job("quorum").commit("h1", one, settle=False)
    finally:
        for node in trio.others(primary):
            signal_server(node, signal.SIGCONT)
        trio.client(primary.name).config_set("min-replicas-to-write", 1)
    # If they go on, expect both to be acknowledged, as what is there
    store = opened(trio).all[0].job("quorum")
    two = [*one, Commit(2, "", delta("two"))]

    def sent_again() -> list[bool]:
        try:
            return store.commit("h1", two, settle=False)
        except Unavailable:
            return []

    assert eventually(sent_again, "the commits are acknowledged") == [False, False]


def test_the_client_follows_a_failover_and_the_old_primary_joins(trio: SentinelCluster) -> None:
    # Given a connection to the primary
    old = trio.settled()
    replica = opened(trio).all[0]
    replica.job("follow").commit("h1", [Commit(1, "", delta("one"))], settle=False)
    # If it is killed, expect it not to be shown as the primary, whatever the Sentinels know yet
    trio.held.add(old)
    signal_server(old, signal.SIGKILL)
    roles = {server["host"]: server["role"] for server in opened(trio).all[0].servers()}
    assert roles[old.name] != "primary"
    # And the same replica to take writes again, at another server

    def committed() -> bool:
        try:
            replica.job("follow").commit("h1", [Commit(2, "", delta("two"))], settle=False)
        except Unavailable:
            return False
        return True

    try:
        eventually(committed, "a commit after the failover")
    finally:
        trio.held.clear()
    assert trio.settled() is not old
    # And all that was acknowledged to be there, also on the one that was killed
    for node in trio.nodes:
        key = JobKeys("follow").applied("h1")
        eventually(lambda n=node, k=key: trio.client(n.name).bitcount(k) == 2, f"both: {node.name}")


def test_a_primary_that_has_no_job_waits_for_the_sentinels_too(trio: SentinelCluster) -> None:
    """Else it leads again at once, while they may be replacing it: what is written then is lost."""

    def replaced() -> bool:
        old = trio.settled()
        assert old.server is not None
        trio.client(old.name).flushall()
        server = old.server
        server.kill()
        server.wait()
        return trio.settled() is not old

    # Sentinels whose votes are split choose no other in time. Then the old one leads again.
    eventually(replaced, "a failover")


def test_all_servers_killed_at_once_come_back_with_what_was_acknowledged(
    trio: SentinelCluster,
) -> None:
    trio.settled()
    store = opened(trio).all[0].job("all")
    store.commit("h1", [Commit(seq, "", delta(f"word{seq}")) for seq in (1, 2, 3)], settle=False)
    # ... which all have: after such an end the Sentinels cannot tell who had the most
    applied = JobKeys("all").applied("h1")

    def saved(node: Node) -> bool:
        """Whether a server has it, and not only in memory: on a busy disk Redis writes later."""
        client = trio.client(node.name)
        state: Any = client.info("persistence")
        written = not (state["aof_buffer_length"] or state["aof_rewrite_in_progress"])
        return client.bitcount(applied) == 3 and written

    for node in trio.nodes:
        eventually(lambda n=node: saved(n), f"{node.name} has all")  # type: ignore[misc]
    for node in trio.nodes:
        signal_server(node, signal.SIGKILL)
    primary = trio.settled()
    assert trio.client(primary.name).bitcount(applied) == 3
    # And the same if one of them comes back with nothing
    empty = trio.others(primary)[0]
    for node in trio.nodes:
        eventually(lambda n=node: saved(n), f"{node.name} has all")  # type: ignore[misc]
    trio.held.add(empty)
    for node in trio.nodes:
        signal_server(node, signal.SIGKILL)
    trio.delete_files(empty)
    trio.held.clear()
    assert trio.client(trio.settled().name).bitcount(applied) == 3
    for node in trio.nodes:
        eventually(lambda n=node: saved(n), f"{node.name} has all")  # type: ignore[misc]


@contextmanager
def running(trio: SentinelCluster, job: str, folder: Path) -> Iterator[list[Process]]:
    """A driver, two slow workers, which it yields, and the job."""
    trio.count_slowly()
    driver = trio.spawn(trio.nodes[0], "driver")
    workers = [trio.spawn(node, "worker") for node in trio.nodes[:2]]
    try:
        trio.submit(job, f"{folder}/*.txt", split_bytes=40_000)
        yield workers
    finally:
        for process in (driver, *workers):
            process.kill()
            process.wait()


def applied(trio: SentinelCluster, job: str) -> int:
    return int(trio.client(trio.primary().name).bitcount(JobKeys(job).applied("h1")))  # type: ignore[arg-type]


def test_acknowledged_splits_that_a_failover_lost_are_counted_again(
    trio: SentinelCluster, tmp_path: Path
) -> None:
    # Given a job, and one of the two replicas stopped, so that the other acknowledges
    expected = write_files(tmp_path / "in", 6, 8000)
    primary = trio.settled()
    late, current = trio.others(primary)
    with running(trio, "lost", tmp_path / "in"):
        eventually(lambda: applied(trio, "lost") >= 3, "some splits are counted")
        signal_server(late, signal.SIGSTOP)
        # The connection has a buffer that it would read later. The other one connects again.
        trio.client(primary.name).client_kill_filter(_type="replica")
        before = applied(trio, "lost")
        eventually(lambda: applied(trio, "lost") >= before + 4, "more splits are counted")
        acknowledged = applied(trio, "lost")
        # If that one is stopped too, the primary killed for a while, and the late one goes on
        signal_server(current, signal.SIGSTOP)
        trio.held.add(primary)
        signal_server(primary, signal.SIGKILL)
        signal_server(late, signal.SIGCONT)
        try:
            eventually(lambda: trio.primary() is late, "the late one is the primary")
            # Expect acknowledged splits to be lost
            assert applied(trio, "lost") < acknowledged
        finally:
            trio.held.clear()
            signal_server(current, signal.SIGCONT)
        # And the job to end with the right counts
        trio.wait("lost")
        trio.wait_for_counts("lost", expected)
