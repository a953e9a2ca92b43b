"""The replicas agree on which splits they have, but their counts differ or are missing."""

from __future__ import annotations

from contextlib import closing

import pytest

from faultline.cluster.replicas.repair_report import repair_lines
from tests.wc.support.replicated_job import HOSTS, JOB, packed, total
from tests.wc.support.texts import write_files
from wc.backends.redis.result_store import ResultStore
from wc.counts import delta
from wc.crdt.read_repair import Repairer
from wc.replication.repair_jobs import repair_jobs

pytestmark = pytest.mark.cluster


def store_first_split(cluster, **counts_by_host):
    """Store different counts for split h1/1 on each of the given hosts."""
    for host, counts in counts_by_host.items():
        ResultStore(cluster.client(host), JOB).apply("h1", [(1, delta.pack(counts))])


def repair(job, *, check=False):
    """Run read repair, and return its report and the text that `fab read-repair` prints."""
    report = repair_jobs(job.replicas, JOB, check=check)
    return report, "\n".join(repair_lines(report, check=check))


def test_a_running_job_recounts_a_disputed_split(stepped, tmp_path):
    expected = write_files(tmp_path / "in", files=3, repeat=3)
    store_first_split(stepped, h1={"a": 1}, h2={"a": 2}, h3={"a": 2, "b": 1})
    stepped.start()
    stepped.submit(JOB, f"{tmp_path}/in/*.txt")
    stepped.wait(JOB)
    assert stepped.counts(JOB) == [expected] * 3
    assert "differ between replicas: h1/1\n" in stepped.node("h1").log()


def test_background_repair_reopens_a_finished_job_to_recount_a_disputed_split(stepped, tmp_path):
    expected = write_files(tmp_path / "in", files=3, repeat=3)
    stepped.start()
    stepped.submit(JOB, f"{tmp_path}/in/*.txt")
    stepped.wait(JOB)
    assert ResultStore(stepped.client("h3"), JOB).unapply("h1", [1]) == 1
    store_first_split(stepped, h3={"other": 7})
    with closing(stepped.replicas("h2")) as replicas:
        report = Repairer(replicas.counter(JOB), HOSTS).run()
    assert (report.missing, report.disputed) == (0, ["h1/1"])

    stepped.repair_daemon("h1").run()
    assert stepped.outcome(stepped.node("h1"), JOB) is None
    stepped.wait(JOB)
    assert len({status.digest for status in stepped.statuses(JOB)}) == 1
    assert stepped.counts(JOB) == [expected] * 3


def test_the_report_explains_how_to_resolve_a_dispute_about_compacted_splits(job):
    store_first_split(job.cluster, h1={"a": 1}, h2={"a": 2}, h3={"a": 2})
    for host in ("h2", "h3"):
        assert job.store(host).rebase("h1", delta.pack({"a": 2}), 1, b"", "0" * 40)
    report, text = repair(job, check=True)
    assert report["disputed"] == []
    assert report["disputed_bases"] == [{"job": JOB, "origin": "h1", "input": "/x"}]
    assert "from h1 that were already compacted" in text
    assert f"fab start-job --replace --name {JOB} --input /x" in text

    # Counts can only be compared when all replicas have the same splits.
    job.apply([2], "h2")
    assert repair(job, check=True)[0]["disputed_bases"] == []


def test_removing_a_split_for_a_recount_restores_the_previous_status(job):
    store = job.store("h1")
    job.apply([1, 2])
    job.retract([2])
    before = store.status(["h1"])
    job.apply([3])
    assert store.checksums("h1", [1, 3, 4]) == [packed(1)[4:20], packed(3)[4:20], b""]
    assert [store.unapply("h1", [3, 4]), store.unapply("h1", [3])] == [1, 0]
    assert store.status(["h1"]).origins == before.origins
    assert store.status(["h1"]).stats == before.stats | {"recounted": 1}


def test_removing_a_split_for_a_recount_does_not_undo_retractions_or_compaction(job):
    store = job.store("h1")
    job.apply([1, 2])
    job.retract([2])
    assert store.unapply("h1", [2]) == 1
    origin = store.status(["h1"]).origins["h1"]
    assert origin.retracted_unapplied == 1

    store.rebase("h1", packed(1), 1, b"", "0" * 40)
    assert store.unapply("h1", [1]) == 0
    assert store.status(["h1"]).origins["h1"].digest == origin.digest


@pytest.fixture
def deltas_key(job):
    """Finish the job with ten splits, and return the name of the key that holds their counts."""
    job.apply(range(1, 11))
    for host in HOSTS:
        job.store(host).seal("h1", 0, 10, 0)
        job.store(host).seal("h2", 0, 0, 0)
    return job.store("h1").keys.deltas("h1")


def test_missing_counts_are_restored_if_only_one_replica_has_lost_them(job, deltas_key):
    job.cluster.client("h2").unlink(deltas_key)
    report, text = repair(job, check=True)
    assert not report["converged"]
    assert "lost the counts for 10 splits" in text
    assert "replicas differ" in text

    report, text = repair(job)
    assert report["converged"]
    assert "10 missing, copied 10" in text


@pytest.mark.parametrize("leftover", [1, 11], ids=["not trimmed", "never applied"])
def test_a_leftover_delta_does_not_hide_a_lost_one(job, leftover):
    job.apply([1])
    job.compact()
    job.apply([2, 3])
    key = job.store("h1").keys.deltas("h1")
    job.cluster.client("h1").hset(key, leftover, packed(leftover))
    job.cluster.client("h1").hdel(key, 3)

    report, text = repair(job, check=True)
    assert not report["converged"]
    assert "lost the counts for 1 split" in text
    assert repair(job)[0]["converged"]
    assert job.counts("h1") == total([1, 2, 3, leftover])


def test_repair_tries_another_source_if_the_first_has_lost_a_delta(job):
    job.apply([1, 2], "h1", "h2")
    job.cluster.client("h1").hdel(job.store("h1").keys.deltas("h1"), 2)
    Repairer(job.replicas.counter(JOB), ["h1"], targets=["h3"]).run()
    assert job.counts("h3") == total([1, 2])


def test_missing_counts_are_reported_if_every_replica_has_lost_them(job, deltas_key):
    for host in HOSTS:
        job.cluster.client(host).hdel(deltas_key, "3", "4")
    for check in (True, False):
        report, text = repair(job, check=check)
        assert not report["converged"]
        assert "No reachable replica has the counts for 2 splits" in text


def test_the_report_explains_how_to_fix_a_redis_key_of_the_wrong_type(job, deltas_key):
    job.cluster.client("h3").unlink(deltas_key)
    job.cluster.client("h3").sadd(deltas_key, "member")
    report, text = repair(job)
    assert not report["converged"]
    assert f"replica h3: WRONGTYPE {deltas_key} is a set, not a hash. Delete this key" in text
