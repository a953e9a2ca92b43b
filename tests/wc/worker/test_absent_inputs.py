"""A host that cannot find an input file leaves the split to the other hosts."""

import pytest

from tests.wc.support.sample_job import submit_job

pytestmark = pytest.mark.cluster


def test_a_split_does_not_hit_the_delivery_limit_if_only_one_host_lacks_the_file(make_stepped):
    cluster = make_stepped(max_deliveries=1)
    job = submit_job(cluster)
    job.enqueue()

    # The files are missing only while the worker on h2 is running.
    hidden = job.inputs.rename(cluster.folder / "hidden")
    worker = cluster.worker("h2")
    cluster.wait_until(lambda: job.stat("failures") == 3, "h2 has tried every split")
    worker.pause()
    hidden.rename(job.inputs)

    cluster.worker("h1")
    job.wait_and_verify()


def test_a_split_fails_if_its_file_is_missing_on_every_host(stepped):
    job = submit_job(stepped)
    job.enqueue()
    job.paths[2].unlink()
    stepped.workers()

    (dead,) = job.wait()[0].dead.values()
    assert str(job.paths[2]) in dead["error"]
    assert job.stat("failures") == 3


def test_a_step_back_does_not_postpone_the_retry_on_the_host_that_lacked_the_file(stepped):
    job = submit_job(stepped)
    job.enqueue()
    hidden = job.inputs.rename(stepped.folder / "hidden")
    stepped.worker("h2")
    stepped.wait_until(lambda: job.stat("failures") == 3, "h2 has tried every split")
    hidden.rename(job.inputs)

    stepped.clock.skew("h1", -1800)
    job.wait_and_verify()
