"""`watch` reads a job's progress from the driver's progress file, or else from the replica."""

import os
import shutil

import pytest
from msgspec.structs import replace

from tests.wc.support.sample_job import submit_job
from wc.host import config
from wc.jobs import tombstones
from wc.protocol.job_progress import HostProgress, Outcome
from wc.queries import job_watch

pytestmark = pytest.mark.cluster

PROGRESS = HostProgress(origin="h1", phase="counting", splits=3, bytes=30, applied=1, dead=0)
OUTCOME = Outcome(complete=True, dead={"h1/1": {"error": "Cannot read caf\udce9.txt"}})


@pytest.fixture
def host(make_stepped):
    return make_stepped(nodes=1)


@pytest.fixture
def folder(host, monkeypatch):
    """The directory of a submitted job. Its host is running neither a driver nor a worker."""
    # Keep the progress file from going stale if the test runs slowly.
    monkeypatch.setattr(job_watch, "FRESH_SECONDS", 3600.0)
    return submit_job(host).folder("h1")


def watch(host, job="job"):
    return job_watch.watch(config.load(host.node("h1").config_path), job)


def write_stale_progress(folder):
    folder.write_progress(PROGRESS)
    os.utime(folder.path / "progress.json", (1, 1))


def test_watch_reads_a_fresh_progress_file_without_querying_redis(host, folder):
    host.node("h1").kill_redis()
    folder.write_progress(PROGRESS)
    assert next(watch(host)) == PROGRESS


def test_watch_reports_a_new_job_as_waiting_without_querying_redis(host, folder):
    host.node("h1").kill_redis()
    assert next(watch(host)) == HostProgress(origin="h1", phase="waiting")


def test_watch_queries_the_replica_if_the_progress_file_is_stale(host, folder, monkeypatch):
    monkeypatch.setattr(job_watch, "FRESH_SECONDS", 0.0)
    write_stale_progress(folder)
    progress = next(watch(host))
    assert (progress.phase, progress.applied, progress.splits) == ("enqueueing", 0, 3)

    host.node("h1").kill_redis()
    progress = next(watch(host))
    assert (progress.phase, progress.splits) == ("unreachable", 3)
    assert progress.error


def test_a_missing_job_is_reported_as_deleted_only_if_it_has_a_tombstone(host, folder):
    folder.write_progress(PROGRESS)
    updates = watch(host)
    assert next(updates) == PROGRESS

    shutil.rmtree(folder.path)
    with pytest.raises(FileNotFoundError, match="No such job"):
        next(updates)

    tombstones.add(folder.path.parent, {"job": ["h1"]})
    assert list(watch(host)) == [HostProgress(origin="h1", phase="deleted")]


def test_watch_uses_a_stale_progress_file_if_the_job_has_finished(host, folder):
    write_stale_progress(folder)
    folder.write_outcome(OUTCOME)
    assert list(watch(host)) == [replace(PROGRESS, phase="done", outcome=OUTCOME)]


def test_watch_queries_the_replica_if_a_finished_job_has_no_progress_file(host, folder):
    folder.write_outcome(OUTCOME)
    (progress,) = watch(host)
    assert (progress.phase, progress.splits) == ("done", 3)


def test_watching_an_unknown_job_fails(host):
    with pytest.raises(FileNotFoundError, match="No such job"):
        next(watch(host, "unknown"))


def test_the_last_progress_update_includes_every_split_and_byte(stepped):
    job = submit_job(stepped, split_bytes=100)
    job.start()
    for host, path in zip(job.spec.origins, job.paths, strict=True):
        last = job.ask(host, "watch")
        assert last["phase"] == "done"
        assert last["applied"] == last["splits"] == 2
        assert last["counted"] == last["bytes"] == path.stat().st_size


def test_a_host_reports_the_progress_of_a_lost_host(stepped):
    job = submit_job(stepped, split_bytes=100)
    job.enqueue()
    stepped.node("h3").power_off()
    before = job.ask("h2", "progress", "--origin", "h3")
    stepped.worker("h1")
    job.wait("h1", "h2")
    after = job.ask("h2", "progress", "--origin", "h3")
    assert (before["applied"], before["splits"], after["applied"]) == (0, 2, 2)
    assert before["bytes"] == after["counted"] == job.paths[2].stat().st_size
