"""Restricting a job to certain workers, and restricting a worker to one job."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.worker.worker_daemon import Worker


@pytest.mark.cluster
def test_a_restricted_job_is_counted_only_by_its_named_workers(make_stepped):
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, workers=("h1/worker-0",))
    job.enqueue()

    cluster.worker("h1", index=1).drain()
    cluster.worker("h2", index=0).drain()
    assert job.applied("h1") == 0

    cluster.worker("h1", index=0).drain()
    assert job.applied("h1") == 3
    job.wait_and_verify()


@pytest.mark.cluster
def test_other_workers_take_over_a_restricted_job_if_the_chosen_host_is_down(make_stepped):
    cluster = make_stepped(nodes=2, adopt_after_seconds=0.5)
    job = submit_job(cluster, workers=("h1/worker-0",))
    job.enqueue()
    cluster.node("h1").power_off()
    cluster.worker("h2")
    job.wait_and_verify("h2")


@pytest.mark.cluster
def test_a_single_job_worker_exits_after_counting_its_job(make_stepped):
    cluster = make_stepped(nodes=1)
    chosen, other = submit_job(cluster, "chosen"), submit_job(cluster, "other")
    cluster.driver("h1").run()

    worker = cluster.call("h1", lambda settings: Worker(settings, 0).run("chosen"))
    worker.run()

    assert worker.returncode == 0
    assert (chosen.applied("h1"), other.applied("h1")) == (3, 0)
