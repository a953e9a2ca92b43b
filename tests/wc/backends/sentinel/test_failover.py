"""Write quorums, failover and recovery in `wait` mode, with real servers and Sentinels."""

from __future__ import annotations

import signal
from contextlib import closing

import pytest

from tests.wc.support.cluster import eventually
from tests.wc.support.sentinel_cluster import DOWN_AFTER, IMPATIENT, SERVICE, SentinelCluster
from tests.wc.support.texts import write_files
from wc.backends.backend_types import Commit, Rejected, Unavailable
from wc.backends.redis.keys import JobKeys
from wc.backends.sentinel import candidates, sentinel_replica
from wc.backends.sentinel.sentinels import Setup
from wc.counts import delta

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

    # If no other server is promoted in time, the restarted server becomes the primary again.
    primary.kill_redis()
    cluster.restart(primary, down_after=IMPATIENT)
    assert cluster.wait_until_healthy()[0] is primary


def test_acknowledged_commits_survive_when_all_servers_die_and_one_is_wiped(cluster):
    cluster.wait_until_healthy()
    with connect(cluster) as replica:
        commit(replica, "outage", 1, 2, 3)
    primary, intact, wiped = cluster.wait_until_healthy()
    for node in cluster.nodes:
        node.kill_redis()
    cluster.wipe(wiped)

    # The empty server must stay down for now, or the Sentinels could promote it.
    cluster.restart(wiped)
    cluster.wait_for_log(wiped, "this server is empty and is waiting for")
    cluster.restart(intact, primary, down_after=IMPATIENT)
    assert applied(cluster, "outage", *cluster.wait_until_healthy()) == [3, 3, 3]


def test_a_new_host_waits_for_a_primary_so_that_it_cannot_be_promoted_while_empty(cluster):
    cluster.wait_until_healthy()
    with connect(cluster) as replica:
        commit(replica, "new-host", 1, 2, 3)
    primary, intact, new = cluster.wait_until_healthy()
    for node in (new, primary):
        node.kill_redis()
    cluster.wipe(new)
    (new.folder / "sentinel/redis.conf").unlink()  # as on a host that has never started

    cluster.restart(new)
    cluster.wait_for_log(new, f"waiting for the Sentinels to promote {intact.name}")
    cluster.restart(primary, down_after=IMPATIENT)
    assert applied(cluster, "new-host", *cluster.wait_until_healthy()) == [3, 3, 3]


def test_a_replica_keeps_its_offset_when_it_is_made_eligible_for_failover_again(cluster, capsys):
    """Sentinel uses replication offsets to find and promote the replica with the most data."""
    primary, *replicas = cluster.wait_until_healthy()
    clients = [cluster.client(node.name) for node in replicas]

    def links(field):
        return [client.info("replication").get(field) for client in clients]

    def readmit(down_after):
        setup = Setup.read(cluster.write_setup(primary, down_after))
        candidates.readmit(setup, setup.login())
        return capsys.readouterr().out

    primary.kill_redis()
    eventually(lambda: links("master_link_status") == ["down", "down"], "the links are down")
    before = links("slave_repl_offset")
    assert "giving the primary 5 s to come back" in readmit(down_after=1)
    assert readmit(down_after=0).count("is eligible for failover again") == 2
    assert links("slave_repl_offset") == before
    cluster.restart(primary, down_after=IMPATIENT)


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

        # Kill the two up-to-date servers, so that the outdated server is promoted.
        primary.kill_redis()
        current.kill_redis()
        cluster.restart(outdated)
        assert cluster.fail_over() is outdated
        assert applied(cluster, "lost", outdated) == [1]
        cluster.restart(primary, current)
        cluster.wait_until_healthy()
    cluster.wait("lost")
    assert cluster.counts_of("lost", [outdated.name]) == [expected]
