"""A worker must look for expired leases even if a stream keeps giving it new splits."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream

pytestmark = pytest.mark.cluster


def test_an_expired_lease_is_taken_over_even_if_new_splits_keep_arriving(make_stepped):
    cluster = make_stepped(nodes=1, lease_seconds=1.0)
    schedule = Schedule(begins=cluster.now(), seconds=10.0, rate=4.0, loop=True)
    job = submit_job(cluster, stream=Stream(schedule=schedule), speculate=False)
    (driver,) = job.enqueue()
    victim = cluster.worker("h1")
    victim.claim()
    victim.kill()

    worker = cluster.worker("h1", index=1)
    for _ in range(8):
        cluster.clock.advance(0.25)
        driver.run()  # enqueues one split
        worker.run()

    assert job.stat("takeovers") == 1
    assert (job.applied("h1"), job.queued("h1")) == (9, 0)
