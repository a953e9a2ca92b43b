"""Write quorums, failover and recovery in `wait` mode, with real servers and Sentinels."""

from __future__ import annotations

import signal
from contextlib import closing, suppress

import pytest
import redis

from tests.wc.support.cluster import eventually
from tests.wc.support.sentinel_cluster import DOWN_AFTER, SERVICE, SentinelCluster
from tests.wc.support.texts import write_files
from wc.backends.backend_types import Commit
from wc.backends.redis.keys import JobKeys
from wc.backends.sentinel import candidates, sentinel_replica
from wc.backends.sentinel.sentinels import Setup
from wc.counts import delta
from wc.errors import Rejected, Unavailable

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    with SentinelCluster(tmp_path_factory.mktemp("sentinel")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster, monkeypatch):
    monkeypatch.setattr(sentinel_replica, "WAIT_SECONDS", 50.0)  # the machine may be busy
    yield shared_cluster
    for process in shared_cluster.node("h1").processes:
        process.kill()
        process.wait()
    shared_cluster.node("h1").processes.clear()
    shared_cluster.restart(*(node for node in shared_cluster.nodes if node.server is None))


def connect(cluster, user="worker"):
    """Open a connection to whichever server is the primary."""
    return closing(cluster.replicas("h2", user).all[0])


def servers(cluster):
    """Return the state of each server, as `fab status` shows it."""
    with connect(cluster, "driver") as replica:
        return {row["host"]: row for row in replica.servers()}


def commit(replica, job, *seqs):
    commits = [Commit(seq, "", delta.pack({f"word{seq}": 1})) for seq in seqs]
    return replica.job(job).commit("h1", commits, settle=False)


def applied(cluster, job, *nodes):
    """Return the number of splits that each of ``nodes`` has applied for ``job``."""
    return [cluster.client(node.name).bitcount(JobKeys(job).applied("h1")) for node in nodes]


def test_the_client_reports_the_role_of_each_server(cluster):
    primary, *replicas = cluster.wait_until_healthy()
    rows = servers(cluster)
    assert rows[primary.name]["role"] == "primary"
    assert [rows[node.name]["role"] for node in replicas] == ["replica", "replica"]
    assert all(rows[node.name]["lag"] >= 0 for node in replicas)
    assert all(row["sentinel"] for row in rows.values())


def test_sentinel_may_abort_a_failover_as_valkey_does_before_it_changes_a_role(cluster):
    primary, *_ = cluster.wait_until_healthy()
    client = cluster.client(primary.name)
    assert client.execute_command("ACL", "DRYRUN", "peer", "FAILOVER", "ABORT") == b"OK"


def test_a_commit_is_rejected_until_it_reaches_the_write_quorum(cluster, monkeypatch):
    primary, *replicas = cluster.wait_until_healthy()
    with connect(cluster) as first, connect(cluster) as second:
        assert commit(first, "quorum", 1) == [True]
        cluster.client(primary.name).config_set("min-replicas-to-write", 0)
        try:
            for node in replicas:
                node.server.send_signal(signal.SIGSTOP)
            with monkeypatch.context() as patch:
                patch.setattr(sentinel_replica, "WAIT_SECONDS", 0.05)
                with pytest.raises(Rejected, match=r"1 of 3 servers .* 0.05 s.* quorum is 2"):
                    commit(first, "quorum", 2)
                # A duplicate commit must wait for the quorum, even on a new connection.
                with pytest.raises(Rejected, match="1 of 3 servers"):
                    commit(second, "quorum", 1)
        finally:
            for node in replicas:
                node.server.send_signal(signal.SIGCONT)
            cluster.client(primary.name).config_set("min-replicas-to-write", 1)
        cluster.wait_until_healthy()
        assert commit(first, "quorum", 1, 2) == [False, False]


def test_the_client_switches_to_the_new_primary_after_a_failover(cluster):
    old, *_ = cluster.wait_until_healthy()
    with connect(cluster) as replica:
        commit(replica, "follow", 1)
        cluster.wait_until_healthy()
        old.kill_redis()
        with pytest.raises(Unavailable):
            commit(replica, "follow", 2)
        # The Sentinels have not noticed yet, but the dead server must not be shown as the primary.
        assert servers(cluster)[old.name]["role"] == "away"

        cluster.fail_over()
        cluster.restart(old)
        assert cluster.wait_until_healthy()[0] is not old
        eventually(replica.available, "the client finds the new primary")
        assert commit(replica, "follow", 2) == [True]
    assert applied(cluster, "follow", *cluster.wait_until_healthy()) == [2, 2, 2]


def test_a_restarted_primary_waits_for_a_failover_even_if_it_has_no_jobs(cluster):
    """Writes would be lost if the server resumed while the Sentinels were replacing it."""
    primary, *_ = cluster.wait_until_healthy()
    cluster.client(primary.name).flushall()
    cluster.wait_until_healthy()
    primary.kill_redis()
    cluster.restart(primary)
    cluster.wait_for_log(primary, "this server was the primary and may have lost writes")

    cluster.fail_over()
    assert cluster.wait_until_healthy()[0] is not primary


def commit_to_all(cluster, job, *seqs):
    """Commit splits, wait until every server has them, and return the servers, primary first."""
    cluster.wait_until_healthy()
    with connect(cluster) as replica:
        commit(replica, job, *seqs)
    return cluster.wait_until_healthy()


def readmit(cluster, capsys, *replicas):
    """Run the script that Sentinel runs when it has no candidate, and return what it logs."""
    for node in replicas:
        eventually(lambda n=node: is_up(cluster, n), f"{node.name} is up")
    setup = Setup.read(cluster.write_setup(cluster.primary()))
    candidates.readmit(setup, setup.login())
    return capsys.readouterr().out


def is_up(cluster, node):
    with suppress(redis.RedisError):
        return not cluster.client(node.name).info("persistence")["loading"]
    return False


def priority(cluster, node):
    return cluster.client(node.name).info("replication")["slave_priority"]


def test_an_empty_server_is_not_promoted_while_the_others_are_down(cluster, capsys):
    primary, intact, wiped = commit_to_all(cluster, "outage", 1, 2, 3)
    for node in cluster.nodes:
        node.kill_redis()
    cluster.wipe(wiped)
    cluster.restart(wiped)
    assert "no replica is eligible" in readmit(cluster, capsys, wiped)
    assert priority(cluster, wiped) == 0

    # The wiped server may have had a commit that only the primary has now.
    cluster.restart(intact)
    assert "no replica is eligible" in readmit(cluster, capsys, intact)
    cluster.restart(primary)
    assert applied(cluster, "outage", *cluster.wait_until_healthy()) == [3, 3, 3]


def test_an_empty_primary_waits_for_the_servers_that_may_have_data(cluster):
    primary, first, second = commit_to_all(cluster, "wiped", 1, 2, 3)
    for node in cluster.nodes:
        node.kill_redis()
    cluster.wipe(primary)
    cluster.wipe(first)
    cluster.restart(primary, first)
    cluster.wait_for_log(primary, f"is empty and is waiting for {second.name}, which may have data")

    cluster.restart(second)
    cluster.wait_for_log(primary, f"{second.name} has the most recent data")
    assert cluster.fail_over() is second
    assert applied(cluster, "wiped", *cluster.wait_until_healthy()) == [3, 3, 3]


def test_the_most_recent_replica_is_promoted_after_a_restart_resets_the_offsets(cluster):
    primary, stale, fresh = commit_to_all(cluster, "restarted", 1)
    stale.kill_redis()
    with connect(cluster) as replica:
        commit(replica, "restarted", 2, 3)
    for node in (primary, fresh):
        node.server.terminate()
        node.server.wait()
        node.server = None
    cluster.restart(stale, fresh)

    assert cluster.fail_over() is fresh
    cluster.restart(primary)
    assert applied(cluster, "restarted", *cluster.wait_until_healthy()) == [3, 3, 3]


def test_a_replica_can_replace_a_wiped_primary_even_after_a_long_disconnection(cluster):
    """Sentinel skips long-disconnected replicas, so the notification script resets their links."""
    primary, *replicas = cluster.wait_until_healthy()
    with connect(cluster) as replica:
        commit(replica, "stale", 1)
    cluster.wait_until_healthy()
    clients = [cluster.client(node.name) for node in replicas]

    def are_ineligible():
        states = cluster.sentinels[0].sentinel_slaves(SERVICE)
        return all(state["master-link-down-time"] > 10_000 * DOWN_AFTER + 1000 for state in states)

    for client in clients:
        client.config_set("masterauth", "wrong")
        client.client_kill_filter(_type="master")
    eventually(are_ineligible, "the links have been down for too long")
    primary.kill_redis()
    cluster.wipe(primary)
    for client in clients:
        client.config_set("masterauth", cluster.peer_password)
    cluster.restart(primary)
    cluster.wait_for_log(primary, "has no data and is waiting for the Sentinels to promote")

    cluster.fail_over()
    assert cluster.wait_until_healthy()[0] is not primary
    assert applied(cluster, "stale", *cluster.nodes) == [1, 1, 1]


def test_acknowledged_splits_are_recounted_if_a_failover_loses_them(cluster, tmp_path):
    expected = write_files(tmp_path / "in", files=3, repeat=3)
    primary, outdated, current = cluster.wait_until_healthy()
    with cluster.hold("h1", "before-publish") as publishing:
        with cluster.hold("h1", "after-commit") as committed:
            cluster.spawn(cluster.node("h1"), "driver")
            cluster.spawn(cluster.node("h1"), "worker")
            cluster.submit("lost", f"{tmp_path}/in/*.txt")
            committed.wait()
            cluster.wait_until_healthy()
            outdated.kill_redis()
        publishing.wait()
        eventually(lambda: applied(cluster, "lost", current) == [3], "every split is replicated")

        # Kill the two up-to-date servers, and force the promotion of the outdated one.
        primary.kill_redis()
        current.kill_redis()
        cluster.restart(outdated)
        eventually(lambda: is_up(cluster, outdated), "the outdated server is up")
        setup = Setup.read(cluster.write_setup(outdated))
        candidates.nominate(candidates.survey(setup.servers, setup.login()), setup.login())
        assert cluster.fail_over() is outdated
        assert applied(cluster, "lost", outdated) == [1]
        cluster.restart(primary, current)
        cluster.wait_until_healthy()
    cluster.wait("lost")
    assert cluster.counts_of("lost", [outdated.name]) == [expected]
