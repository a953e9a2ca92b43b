"""Counts stay exact when workers crash, stall or run slowly."""

import json
import signal

import pytest

from tests.wc.support.cluster import SECONDS, eventually
from tests.wc.support.sample_job import submit_job
from wc.backends.redis.work_queue import STRAGGLER_SECONDS
from wc.inputs import split_reader

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("point", "takeovers"),
    [
        ("after-claim", 1),
        ("while-counting", 1),
        ("before-commit", 1),
        ("between-commits", 1),
        ("after-first-ack", 1),
        ("before-ack-handled", 0),  # the split has already left the queue
    ],
)
def test_a_split_is_counted_exactly_once_if_its_worker_crashes(make_stepped, point, takeovers):
    """The split is in h1's queue, but the worker runs on h2 and commits to h2's replica first."""
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, files=1)
    job.enqueue()
    victim = cluster.worker("h2")
    victim.run_to(point)
    victim.kill()

    cluster.clock.advance(cluster.options["lease_seconds"])
    cluster.worker("h1").drain()

    job.wait_and_verify()
    assert job.stat("takeovers") == takeovers


def arm(node, point):
    """Write the settings that make the host's first worker crash, and return their path."""
    file = node.folder / "crash/worker-0.json"
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps({"at": point}))
    return file


def test_a_real_worker_kills_itself_at_an_armed_crash_point(make_cluster):
    cluster = make_cluster(nodes=1, lease_seconds=600.0)
    node, job = cluster.node("h1"), submit_job(cluster, files=1)
    cluster.spawn(node, "driver")

    # A worker reads its crash settings at startup, and deletes them when it crashes.
    settings = arm(node, "between-commits")
    assert cluster.spawn(node, "worker").wait(SECONDS) == -signal.SIGKILL
    assert "crash point between-commits\n" in node.log()
    assert not settings.exists()
    cluster.wait(job.name)
    assert cluster.counts(job.name) == [job.expected_counts()]

    # A worker reloads its crash settings on SIGUSR1, and keeps running if they are invalid.
    worker = cluster.spawn(node, "worker")
    eventually(lambda: f":{worker.pid}: ready" in node.log(), "the worker handles signals")
    arm(node, "nowhere")
    worker.send_signal(signal.SIGUSR1)
    eventually(lambda: "Unknown crash point 'nowhere'" in node.log(), "the worker logs the error")

    arm(node, "before-exit")
    worker.send_signal(signal.SIGUSR1)
    eventually(lambda: "crash point before-exit is armed" in node.log(), "the worker is armed")
    worker.terminate()
    assert worker.wait(SECONDS) == -signal.SIGKILL


@pytest.mark.parametrize(("point", "duplicates"), [("while-counting", 0), ("before-commit", 1)])
def test_counts_stay_exact_if_a_stalled_worker_resumes_after_a_takeover(
    make_stepped, monkeypatch, point, duplicates
):
    monkeypatch.setattr(split_reader, "PIECE_BYTES", 64)  # the lease is checked between chunks
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, files=1)
    job.enqueue()
    stalled = cluster.worker("h1")
    stalled.run_to(point)
    cluster.clock.advance(60)
    cluster.worker("h2")
    job.wait_and_verify()

    stalled.drain()

    job.wait_and_verify()
    assert (job.stat("takeovers"), job.stat("duplicates")) == (1, duplicates)
    assert ("abandoned: lost the lease" in cluster.node("h1").log()) == (not duplicates)
    assert job.stat("wasted_ms") == 1, "waste should be measured in CPU time, not wall time"


def test_another_worker_runs_a_speculative_copy_of_a_straggler(make_stepped):
    cluster = make_stepped(nodes=2, lease_seconds=600.0)
    job = submit_job(cluster, files=8)
    job.enqueue()
    straggler, other = cluster.worker("h1"), cluster.worker("h2")
    straggler.claim()
    other.run()
    assert job.applied("h1") == 7

    cluster.clock.advance(STRAGGLER_SECONDS + 0.1)
    other.run()

    job.wait_and_verify()
    assert (job.stat("speculations"), job.stat("takeovers")) == (1, 0)


def test_a_slow_worker_keeps_its_split_by_renewing_the_lease(make_stepped):
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, files=1, speculate=False)
    job.enqueue()
    with cluster.hold("h1", "while-counting") as held:
        cluster.worker("h1")
        held.wait()
        cluster.worker("h2")
        cluster.run(2 * cluster.options["lease_seconds"])
        assert job.applied("h1") == 0
    job.wait_and_verify()
    assert job.stat("takeovers") == 0


def test_a_dead_split_succeeds_on_retry_after_its_missing_file_is_restored(stepped):
    job = submit_job(stepped)
    hidden = job.paths[1].rename(stepped.folder / "hidden")
    stepped.start()
    assert not any(outcome.complete for outcome in job.wait())

    hidden.rename(job.paths[1])
    assert [job.ask(host, "retry-dead")["revived"] for host in job.spec.origins] == [0, 1, 0]
    job.wait_and_verify()


def test_splits_are_not_repaired_automatically_in_manual_repair_mode(make_stepped):
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, files=1, manual_repair=True)
    job.enqueue()
    victim = cluster.worker("h2")
    victim.run_to("between-commits")
    victim.kill()

    cluster.worker("h1")
    cluster.run(cluster.options["lease_seconds"] + 1)
    assert job.queued("h1") == 0
    assert (job.applied("h1"), job.applied("h2")) == (0, 1)

    assert job.ask("h1", "repair")["converged"]
    job.wait_and_verify()
