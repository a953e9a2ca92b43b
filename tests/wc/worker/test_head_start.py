"""At the start of a job, each host's workers get the first chance to claim that host's splits."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.worker.claim_order import HEAD_START_SECONDS

pytestmark = pytest.mark.cluster


def test_a_worker_helps_another_host_as_soon_as_that_host_has_begun(stepped):
    job = submit_job(stepped, files=6)
    job.enqueue()
    early = stepped.worker("h1")
    early.run()
    assert [job.queued(host) for host in ("h1", "h2", "h3")] == [0, 2, 2]

    stepped.worker("h2").claim()
    stepped.clock.advance(HEAD_START_SECONDS / 4)
    early.run()
    assert [job.queued(host) for host in ("h2", "h3")] == [1, 2]


def test_a_worker_counts_the_splits_of_a_host_whose_workers_never_begin(stepped):
    job = submit_job(stepped)
    job.enqueue()
    stepped.worker("h1").drain()
    assert job.applied("h1") == 3
