"""During read repair, a replica receives the splits that it is missing, and nothing else."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.wc.support.lockstep import Lockstep
from tests.wc.support.replicated_job import JOB, packed, total
from tests.wc.support.twin import NAMES, dots
from wc.backends.replica_set import ReplicaSet
from wc.crdt.pn_counter import Dot
from wc.replication.repair_jobs import repair_jobs

pytestmark = pytest.mark.cluster


def test_each_missing_split_is_fetched_once(job):
    job.apply(range(1, 301), "h1")
    job.apply(range(201, 501), "h2")
    job.apply(range(100, 110), "h3")
    missing = 200 + 200 + 490

    checked = repair_jobs(job.replicas, JOB, check=True)
    assert (checked["missing"], checked["copied"], checked["converged"]) == (missing, 0, False)
    assert len(job.digests()) == 3

    repaired = repair_jobs(job.replicas, JOB)
    assert (repaired["copied"], repaired["converged"]) == (missing, True)
    assert repaired["bytes"] == sum(len(packed(seq)) for seq in range(1, 501))
    assert len(job.digests()) == 1

    again = repair_jobs(job.replicas, JOB)
    assert (again["missing"], again["copied"], again["bytes"]) == (0, 0, 0)


def test_repair_can_be_limited_to_some_sources_and_targets(job):
    first, second = range(1, 11), range(11, 21)
    job.apply(first, "h1")
    job.apply(second, "h2")
    assert repair_jobs(job.replicas, JOB, sources=["h1"], targets=["h3"])["copied"] == 10
    assert job.all_counts() == [total(first), total(second), total(first)]


def test_concurrent_repairs_apply_each_split_once(job):
    job.apply(range(1, 11), "h1")
    copied = []

    def repair(config):
        copied.append(repair_jobs(ReplicaSet(config, "driver"), JOB)["copied"])

    commands = [job.cluster.call(host, repair) for host in ("h1", "h2")]
    for command in commands:
        command.run_to("before-apply")
    for command in commands:
        command.resume()
    job.cluster.wait_until(lambda: len(copied) == 2, "both repairs finish")
    assert sorted(copied) == [0, 20]
    assert job.all_counts() == [total(range(1, 11))] * 3


def test_repair_reports_an_unreachable_replica(job):
    job.apply(range(1, 11), "h1")
    job.cluster.node("h3").kill_redis()
    report = repair_jobs(job.replicas, JOB)
    assert (report["copied"], report["unreachable"], report["converged"]) == (10, ["h3"], False)

    # Even an unknown job is not reported as converged, because h3 might have it.
    report = repair_jobs(job.replicas, "unknown-job")
    assert (report["jobs"], report["unreachable"], report["converged"]) == ([], ["h3"], False)


def test_the_repair_command_refills_a_wiped_replica(job):
    job.apply(range(1, 11))
    job.apply(range(1, 6), origin="h2")
    job.wipe("h2")
    report = job.cluster.ask(job.cluster.node("h2"), "repair")
    assert (report["jobs"], report["copied"], report["converged"]) == ([JOB], 15, True)
    assert job.counts("h2") == job.counts("h1")


def test_repair_discards_failures_that_predate_a_retry(servers, tmp_path):
    def fail(queue, claim):
        assert queue.fail(claim, {"error": "no"}, final=True, max_deliveries=10)

    with closing(Lockstep(servers, tmp_path)) as job:
        job.mark_dead(NAMES, dots("h1", [1, 2]), late=False)
        job.twins["h3"].checkpoint()
        job.retry_dead(NAMES, "h1")

        # The old failures reappear: on h2 through a slow repair, and on h3 through a rollback.
        job.mark_dead(["h2"], dots("h1", [1]), late=True)
        job.twins["h3"].crash()
        job.check()
        job.repair("h1")
        assert not any(twin.store.dead() for twin in job.twins.values())

        # A new failure of the same split still reaches every replica.
        job.give_up([], Dot("h1", 1), fail)
        job.repair("h3")
        assert [list(twin.store.dead()) for twin in job.twins.values()] == [["h1/1"]] * 3
