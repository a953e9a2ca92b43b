"""A replica loses the counts of some splits, but still lists those splits as applied."""

import pytest

from tests.wc.support.sample_job import submit_job

pytestmark = pytest.mark.cluster


@pytest.fixture
def job(stepped):
    """An unfinished job with two committed splits, one from h1 and one from h2. No workers run."""
    job = submit_job(stepped, files=6)
    job.enqueue()
    for host in ("h1", "h2"):
        worker = stepped.worker(host)
        worker.commit()
        worker.kill()
    return job


def delete_deltas(job, *hosts):
    """Delete the counts of h1's splits from these replicas."""
    for host in hosts:
        assert job.cluster.client(host).delete(job.keys.deltas("h1"))


def is_intact(job):
    report = job.ask("h1", "repair", "--check")
    return report["converged"] and not report["lost"] and not report["uncounted"]


def test_a_job_recovers_when_each_replica_is_damaged_in_a_different_way(stepped, job):
    packed = stepped.client("h1").hget(job.keys.deltas("h1"), 1)
    stepped.client("h1").hset(job.keys.deltas("h1"), 1, packed[:-1] + bytes([packed[-1] ^ 1]))
    delete_deltas(job, "h2")
    assert stepped.client("h3").delete(job.keys.digest, job.keys.applied("h2")) == 2

    stepped.worker("h3")
    job.wait_and_verify()


def test_splits_are_recounted_if_every_replica_loses_their_counts(stepped, job):
    delete_deltas(job, "h1", "h2", "h3")

    stepped.worker("h3")
    job.wait_and_verify()
    assert is_intact(job)


def test_a_finished_job_recounts_splits_if_their_counts_are_lost(stepped, job):
    stepped.worker("h3")
    job.wait()
    stepped.client("h2").delete(job.keys.counts)
    delete_deltas(job, "h1", "h2", "h3")
    assert not is_intact(job)

    stepped.wait_until(lambda: is_intact(job), "every replica has every count", tick=0.5)
    job.wait_and_verify()
