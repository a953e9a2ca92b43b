"""The background repair daemon, on a cluster that has no drivers or workers."""

from __future__ import annotations

import pytest

from tests.support import forked
from tests.wc.support.cluster import SECONDS, eventually
from tests.wc.support.replicated_job import HOSTS, JOB, ORIGINS, ReplicatedJob, packed, total
from wc.backends.redis.job_registry import JobRegistry
from wc.replication.anti_entropy import BURST_SECONDS, AntiEntropy

pytestmark = pytest.mark.cluster

SPLITS = range(1, 31)
#: The number of seconds between repair rounds.
INTERVAL = 1.0


@pytest.fixture
def make_job(make_stepped, tmp_path):
    """Create a job on a cluster with the given repair interval and rate limit."""
    jobs = []

    def make(interval=INTERVAL, bytes_per_second=8 << 20):
        cluster = make_stepped(
            repair_interval_seconds=interval, repair_bytes_per_second=bytes_per_second
        )
        jobs.append(ReplicatedJob(cluster, tmp_path))
        return jobs[-1]

    yield make
    for job in jobs:
        job.close()


@pytest.fixture
def job(make_job):
    return make_job()


def start_daemons(job):
    return [job.cluster.repair_daemon(host) for host in HOSTS]


def stats(job, host):
    """Return the repair statistics that `fab status` shows for a host."""
    return JobRegistry(job.cluster.client(host)).repair_stats(host)


def test_a_wiped_replica_is_refilled_by_its_own_daemon(job):
    cluster = job.cluster
    job.apply(SPLITS)
    job.apply(range(1, 11), origin="h2")
    job.store("h1").seal("h1", 0, 30, 0)
    start_daemons(job)
    cluster.run(INTERVAL)
    assert [stats(job, host)["missing"] for host in HOSTS] == [0, 0, 0]

    # Redis comes back without its data or its function library.
    cluster.node("h2").kill_redis()
    cluster.node("h2").start_redis()
    cluster.run(5 * INTERVAL)

    assert len(job.digests()) == 1
    assert job.counts("h2") == job.counts("h1")
    assert [spec.name for spec in JobRegistry(cluster.client("h2")).jobs()] == [JOB]
    assert job.store("h2").status(ORIGINS).origins["h1"].total == 30
    assert [stats(job, host)["copied"] for host in HOSTS] == [0, 40, 0]
    assert (stats(job, "h2")["missing"], stats(job, "h2")["dropped"]) == (40, 0)
    behind, caught_up = cluster.node("h2").log().splitlines()
    assert behind.endswith("this replica is missing 40 splits")
    assert caught_up.endswith("up to date after copying 40 splits")


def test_rate_limited_repair_continues_without_waiting_for_the_next_interval(make_job):
    size = sum(len(packed(seq)) for seq in SPLITS)
    job = make_job(interval=60, bytes_per_second=size // 4)
    job.apply(SPLITS, "h1", "h2")

    job.cluster.repair_daemon("h3").run()
    first_round = stats(job, "h3")
    assert 0 < first_round["copied"] < 30
    assert first_round["copied"] + first_round["dropped"] == 30

    job.cluster.run(5 * BURST_SECONDS)
    assert job.counts("h3") == total(SPLITS)
    totals = stats(job, "h3")
    assert (totals["copied"], totals["bytes"], totals["last"]["dropped"]) == (30, size, 0)
    assert totals["rounds"] > 2


def test_deltas_are_copied_one_at_a_time_if_each_exceeds_the_rate_limit(make_job):
    job = make_job(bytes_per_second=40)
    assert min(len(packed(seq)) for seq in (1, 2, 3)) > 40
    job.apply([1, 2, 3], "h1")

    job.cluster.repair_daemon("h3").run()
    assert job.counts("h3") == total([1])
    job.cluster.wait_until(lambda: stats(job, "h3")["copied"] == 3, "all three splits are copied")
    assert job.counts("h3") == total([1, 2, 3])


def test_a_base_is_copied_in_a_later_round_if_the_rate_limit_has_been_reached(make_job):
    job = make_job(interval=60, bytes_per_second=200)
    for origin in ORIGINS:
        job.apply(SPLITS, origin=origin)
    assert job.compact("h1", "h2") == [60, 60]
    assert len(job.store("h1").base("h1")[1]) > 200
    job.wipe("h3")

    job.cluster.repair_daemon("h3").run()
    assert (stats(job, "h3")["copied"], stats(job, "h3")["dropped"]) == (30, 30)
    job.cluster.wait_until(lambda: len(job.digests()) == 1, "the replicas agree", seconds=30)
    assert job.counts("h3") == job.counts("h1")


def test_two_daemons_on_one_host_apply_each_split_once(job):
    job.apply(range(1, 20), "h1")
    job.apply(range(15, 31), "h2")
    daemons = [job.cluster.repair_daemon("h3") for _ in range(2)]
    for daemon in daemons:
        daemon.run_to("before-apply")
    for daemon in daemons:
        daemon.run()
    assert job.counts("h3") == total(SPLITS)


def test_replicas_converge_while_splits_are_being_committed(job):
    daemons = start_daemons(job)
    for number, first in enumerate(range(1, 31, 5)):
        job.apply(range(first, first + 5), HOSTS[number % 3])
        for daemon in daemons:
            daemon.run(round_trips=20)  # the next commit lands in the middle of a round
    job.cluster.wait_until(lambda: len(job.digests()) == 1, "the replicas agree")
    assert job.all_counts() == [total(SPLITS)] * 3


def test_an_unresponsive_peer_does_not_stop_repair(job):
    cluster = job.cluster
    cluster.network.partition("h2")
    cluster.repair_daemon("h3")
    for last in (10, 30):
        job.apply(range(1, last + 1), "h1")
        cluster.run(3 * INTERVAL)
        assert stats(job, "h3")["copied"] == last
    assert cluster.node("h3").log().count("WARNING replica h2: ") == 1


def test_an_unresponsive_peer_does_not_delay_shutdown(job):
    cluster, services = job.cluster, []

    def serve(config):
        services.append(AntiEntropy(config))
        services[0].serve()

    cluster.network.partition("h2")
    daemon = cluster.call("h3", serve)
    daemon.run()  # returns once the daemon is waiting for h2
    services[0].end()
    cluster.run(1)
    assert daemon.returncode == 0


def test_the_daemon_survives_restarts_of_its_own_redis(job):
    cluster, node = job.cluster, job.cluster.node("h3")
    job.apply(SPLITS, "h1", "h2")
    cluster.repair_daemon("h3")
    for outages in (1, 2):
        node.kill_redis()
        cluster.run(2 * INTERVAL)
        assert node.log().count("WARNING replica h3: ") == outages
        node.start_redis()
        cluster.run(4 * INTERVAL)
        assert job.counts("h3") == total(SPLITS)


def test_the_daemon_writes_nothing_while_the_replicas_agree(job):
    """Any write would make Redis save its whole data set at the next checkpoint."""
    cluster = job.cluster

    def writes():
        return cluster.client("h1").info("persistence")["rdb_changes_since_last_save"]

    job.apply(SPLITS)
    cluster.repair_daemon("h1").run()
    before = writes()
    cluster.run(3 * INTERVAL)
    cluster.client("h2").set("unrelated", 1)  # a change on any replica triggers a full round
    cluster.run(2 * INTERVAL)
    assert writes() == before


def spawn(node, log):
    """Start the daemon as a real process."""
    return forked.Daemon("wc.replication.anti_entropy", ["--config", str(node.config_path)], log)


def test_a_real_daemon_repairs_its_replica_and_exits_on_sigterm(job, tmp_path):
    job.apply(SPLITS, "h1")
    process = spawn(job.cluster.node("h3"), tmp_path / "log")
    try:
        eventually(lambda: job.store("h3").status(ORIGINS).applied == 30, "h3 is repaired")
        process.terminate()
        assert process.wait(SECONDS) == 0
    finally:
        if process.poll() is None:
            process.kill()


def test_the_daemon_refuses_to_start_if_repair_is_disabled(make_stepped, tmp_path):
    cluster = make_stepped(repair_interval_seconds=0)
    assert spawn(cluster.node("h1"), tmp_path / "log").wait(SECONDS) == 2
    assert "repair is disabled" in (tmp_path / "log").read_text()
