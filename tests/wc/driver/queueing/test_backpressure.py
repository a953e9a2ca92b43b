"""A full queue stops a driver from enqueuing, but not from doing its other work."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.driver.queueing import outbox

pytestmark = pytest.mark.cluster


def test_a_driver_adopts_splits_while_its_own_queue_is_full(make_stepped, monkeypatch):
    # Lower the limits, so that three splits fill a queue.
    monkeypatch.setattr(outbox, "BACKLOG_FILES", 2)
    monkeypatch.setattr(outbox, "ENQUEUE_SPLITS", 1)
    cluster = make_stepped(nodes=2, adopt_after_seconds=0.5)
    job = submit_job(cluster, files=10)
    job.enqueue()
    assert job.queued("h1") == 3

    cluster.node("h2").power_off()
    cluster.wait_until(lambda: job.queued("h1", origin="h2"), "h1 adopts the splits of h2")
    assert job.queued("h1") == job.queued("h1", origin="h2") == 3
    total = job.store("h1").status(["h1"]).origins["h1"].total
    assert total is None, "the manifest was sealed before all of its splits were enqueued"

    cluster.worker("h1")
    job.wait_and_verify("h1")
