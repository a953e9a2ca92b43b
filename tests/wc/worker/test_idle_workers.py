"""Idle workers are woken only when they are needed, and do not hold on to memory."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.backends.redis.keys import WAKE
from wc.counts import kernel

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(("files", "woken"), [(1, ["h1"]), (30, ["h1", "h2", "h3"])])
def test_other_hosts_are_woken_only_if_a_queue_has_more_splits_than_workers(stepped, files, woken):
    submit_job(stepped, files=files)
    stepped.driver("h1").turn()
    assert [host for host in ("h1", "h2", "h3") if stepped.client(host).exists(WAKE)] == woken


def test_requeuing_a_lost_split_wakes_the_workers(stepped):
    job, client = submit_job(stepped), stepped.client("h1")
    job.enqueue()
    client.delete(job.keys.tasks("h1"), WAKE)
    stepped.driver("h1").turn()
    assert job.queued("h1") == 1
    assert client.exists(WAKE)


def test_workers_and_drivers_release_their_memory_when_they_run_out_of_work(stepped, monkeypatch):
    job, counted = submit_job(stepped, files=6), []
    monkeypatch.setattr(kernel, "release_memory", lambda: counted.append(job.applied("h1")))
    job.enqueue()
    stepped.worker("h1").drain()
    assert counted == [2, 6]  # after its own host's splits, and after helping the other hosts

    counted.clear()
    stepped.run(3)
    assert counted == [6, 6, 6]  # once for each driver
