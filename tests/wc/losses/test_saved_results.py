"""Hosts save finished jobs on disk, and merge them back whenever Redis has lost them."""

import json
import os
import shutil

import msgspec
import pytest

from faultline.cluster.jobs.job_lookup import IncompleteJobError
from faultline.cluster.jobs.progress.job_progress import from_drivers
from faultline.cluster.jobs.progress.job_queries import job_state
from faultline.cluster.jobs.progress.saving import require_saved
from tests.wc.stepping.controller import SteppedHosts, stepped_inventory
from tests.wc.support.sample_job import change, submit_job
from wc.backends.redis.result_store import ResultStore
from wc.driver import job_loop
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream
from wc.protocol import holdings
from wc.protocol.host_state import HostState
from wc.protocol.job_progress import HostProgress
from wc.transfer.saved_result import DRAFT
from wc.transfer.saver import Saver

pytestmark = pytest.mark.cluster


@pytest.fixture
def host(make_stepped):
    """A one-host cluster whose Redis has no jobs after a restart."""
    cluster = make_stepped(nodes=1, saves_results=True)
    cluster.client("h1").save()
    return cluster


def finished_job(cluster, **options):
    job = submit_job(cluster, **options)
    job.start()
    job.wait_and_verify()
    return job


def saved_file(job, host="h1"):
    return holdings.saved_path(job.folder(host).path.parent, job.name)


def results(cluster, *options, host="h1"):
    return cluster.ask(cluster.node(host), "results", *options)


def crash_without_input(job):
    """Delete a job's input, crash every host, and check that the same counts come back."""
    cluster, expected = job.cluster, job.cluster.counts(job.name)
    recounted = job.losses()["recounted"]
    saved_everywhere = all(saved_file(job, node.name).exists() for node in cluster.nodes)
    shutil.rmtree(job.inputs)
    for node in cluster.nodes:
        node.kill_processes()
        cluster.restart_redis(node.name)
        cluster.load(node)
    assert not any(cluster.counts(job.name))
    job.start()
    job.wait_until(lambda: cluster.counts(job.name) == expected, "the counts are restored")
    assert all(outcome.complete for outcome in job.wait())
    if saved_everywhere:  # otherwise, a host may try to recount before it receives the counts
        assert job.losses()["recounted"] == recounted
    assert cluster.exceptions == []


@pytest.mark.parametrize("commit", ["delta", "fcall"])
def test_a_complete_job_survives_a_crash_without_its_input(host, commit):
    job = finished_job(host, commit=commit)
    assert job.outcome("h1").saved
    crash_without_input(job)


def test_a_complete_job_survives_a_crash_of_every_host(make_stepped):
    crash_without_input(finished_job(make_stepped(saves_results=True), manual_repair=True))


def test_a_revision_survives_a_rollback_to_the_previous_one(host):
    job = finished_job(host)
    host.client("h1").save()
    job.paths[0].unlink()
    job.revise(h1=change(retract=job.paths[:1]))
    job.wait_and_verify()
    expected = job.expected_counts()
    shutil.rmtree(job.inputs)

    host.restart_redis("h1")
    assert host.counts(job.name) != [expected]
    job.wait_until(lambda: host.counts(job.name) == [expected], "the revision is restored")


def test_a_job_is_not_saved_again_after_compaction_and_can_still_be_restored(make_stepped):
    job = finished_job(make_stepped(nodes=1, saves_results=True, compact_after_seconds=5.0))
    original = saved_file(job).read_bytes()
    assert not job.cluster.is_compacted(job.name)

    job.wait_until(lambda: job.cluster.is_compacted(job.name), "the job is compacted")
    results(job.cluster, "--save")
    assert saved_file(job).read_bytes() == original
    crash_without_input(job)


def test_a_result_that_was_saved_after_compaction_can_be_restored(make_stepped):
    job = finished_job(make_stepped(nodes=1, compact_after_seconds=0.0))
    job.wait_until(lambda: job.cluster.is_compacted(job.name), "the job is compacted")
    results(job.cluster, "--save", "--force")
    crash_without_input(job)


@pytest.fixture
def large_results(monkeypatch):
    monkeypatch.setattr(job_loop, "SMALL_BYTES", 0)


def draft_file(job, host="h1"):
    return job.folder(host).path / DRAFT


def half_counted_job(host):
    """Return a job whose draft has the first of three splits, and its paused worker."""
    job = submit_job(host, batch=1)
    (driver,) = job.enqueue()
    worker = host.worker("h1")
    worker.commit()
    driver.turn(2)
    assert draft_file(job).exists()
    return job, worker


@pytest.mark.usefixtures("large_results")
def test_one_host_saves_a_large_result_before_the_job_is_complete(make_stepped, monkeypatch):
    monkeypatch.setattr(Saver, "serve", lambda _: None)  # no host saves in the background
    job = finished_job(make_stepped(saves_results=True))
    assert sorted(outcome.saved for outcome in job.wait()) == [False, False, True]
    assert not any(draft_file(job, host).exists() for host in job.spec.origins)

    monkeypatch.undo()
    crash_without_input(job)


@pytest.mark.usefixtures("large_results")
def test_the_file_that_is_written_while_counting_becomes_the_saved_result(host):
    job, worker = half_counted_job(host)
    with draft_file(job).open("rb") as draft:
        worker.resume()
        job.wait_and_verify()
        assert os.fstat(draft.fileno()).st_ino == saved_file(job).stat().st_ino
    crash_without_input(job)


@pytest.mark.usefixtures("large_results")
def test_a_draft_is_not_used_if_one_of_its_splits_has_been_recounted(host):
    job, worker = half_counted_job(host)
    first, status = job.paths[0], job.paths[0].stat()
    first.write_bytes(first.read_bytes().upper())
    os.utime(first, ns=(status.st_atime_ns, status.st_mtime_ns))
    worker.kill()
    host.restart_redis("h1")
    host.worker("h1")

    job.wait_and_verify()
    crash_without_input(job)


def test_a_job_is_not_complete_until_a_host_has_saved_it(host):
    def state():
        return job_state(job.name, {"h1": msgspec.convert(job.ask("h1", "state"), HostState)})

    blocker = host.node("h1").folder / "jobs" / holdings.FOLDER
    blocker.touch()
    job = finished_job(host)
    assert state().state == "publishing"
    assert "a host to save the result" in state().waits_for[0]

    blocker.unlink()
    job.wait_until(lambda: state().complete, "the result is saved")
    crash_without_input(job)


def test_a_host_that_saved_an_earlier_result_does_not_make_a_job_complete(make_stepped):
    cluster = make_stepped(saves_results=True)
    for node in cluster.nodes:
        (node.folder / "jobs" / holdings.FOLDER).touch()  # so that no host can save
    job = finished_job(cluster)
    outcomes = {outcome.origin: outcome for outcome in job.wait()}
    outcomes["h3"].state = "an earlier digest"
    outcomes["h3"].saved = True
    updates = {
        host: HostProgress(phase="done", outcome=outcome) for host, outcome in outcomes.items()
    }

    hosts = SteppedHosts(stepped_inventory(cluster.folder), cluster)
    with hosts, pytest.raises(IncompleteJobError, match="no host can save"):
        require_saved(hosts, from_drivers(job.spec, updates))


def test_a_failed_save_is_reported_and_retried(host):
    blocker = host.node("h1").folder / "jobs" / holdings.FOLDER
    blocker.touch()
    job = finished_job(host)
    found = results(host, "--save")
    assert found["saved"] == {}
    assert found["errors"][0].startswith("Cannot save the result of job job: ")

    blocker.unlink()
    job.wait_until(saved_file(job).exists, "the result is saved")


DAMAGE = {
    "truncated": lambda content: content[: len(content) // 2],
    "a byte of the counts": lambda content: content.replace(b"FLD", b"XLD", 1),
    "a byte of the header": lambda content: content.replace(b"FLSR", b"XLSR", 1),
}


def damage(job, kind="a byte of the counts"):
    copy = saved_file(job).with_suffix(".copy")
    copy.write_bytes(DAMAGE[kind](saved_file(job).read_bytes()))
    copy.replace(saved_file(job))


@pytest.mark.parametrize("kind", DAMAGE)
def test_a_corrupt_file_is_set_aside_and_saved_again(host, kind):
    job = finished_job(host)
    damage(job, kind)
    assert results(host, "--save", "--job", job.name)["saved"] == {"job": [0, 0]}
    assert saved_file(job).with_suffix(".sqlite.damaged").exists()
    crash_without_input(job)


def test_a_corrupt_file_does_not_count_as_a_copy(host):
    damage(finished_job(host))
    assert results(host, "--offline")["copies"] == {}


def test_the_driver_replaces_a_corrupt_file_without_being_asked(host):
    job = finished_job(host)
    damage(job)
    job.wait_until(saved_file(job).with_suffix(".sqlite.damaged").exists, "the file is set aside")
    job.wait_until(saved_file(job).exists, "the result is saved")
    crash_without_input(job)


def test_nothing_is_saved_without_durability_unless_it_is_forced(make_stepped):
    cluster = make_stepped(nodes=1)
    finished_job(cluster)
    assert results(cluster, "--save")["saved"] == {}
    assert results(cluster, "--save", "--force")["saved"] == {"job": [0, 0]}


def test_a_deleted_job_does_not_come_back(host):
    job = finished_job(host)
    copy = saved_file(job).read_bytes()
    host.ask(host.node("h1"), "catch-up", stdin=json.dumps({job.name: ["h1"]}))
    assert not saved_file(job).exists()

    saved_file(job).write_bytes(copy)  # as if it had still been saving
    host.restart_redis("h1")
    job.wait_until(lambda: not saved_file(job).exists(), "the file is removed")
    assert host.counts(job.name) == [{}]


def test_a_new_host_publishes_a_result_from_the_saved_file_alone(host):
    job = finished_job(host)
    copy = saved_file(job).read_bytes()
    host.replace_host("h1")
    saved_file(job).parent.mkdir()
    saved_file(job).write_bytes(copy)
    host.driver("h1")
    job.wait_and_verify()


def test_the_notes_about_a_jobs_input_survive_a_crash(host, tmp_path):
    records = tmp_path / "records.jsonl"
    records.write_text('{"text": "tea"}\n{"text": null}\n')
    host.start()
    host.submit("records", str(records), tokenizer="whitespace", by_field=True)
    host.wait("records")
    notes = ResultStore(host.client("h1"), "records").notes()
    assert notes
    records.unlink()

    host.restart_redis("h1")

    host.wait_until(lambda: host.counts("records") == [{"tea": 1}], "the counts are restored")
    assert ResultStore(host.client("h1"), "records").notes() == notes


def test_the_windows_of_a_finished_stream_survive_a_crash(host, tmp_path):
    def windows():
        return host.ask(host.node("h1"), "windows", "--job", "clicks")["windows"]

    path = tmp_path / "clicks.txt"
    path.write_text("tea")
    host.start()
    schedule = Schedule(host.now(), seconds=2, rate=6, batch=1, loop=True)
    host.submit("clicks", str(path), stream=Stream(schedule, window=0.5))
    host.wait("clicks")
    expected = windows()
    assert expected
    path.unlink()

    host.restart_redis("h1")

    assert host.counts("clicks") == [{}]
    host.wait_until(lambda: host.counts("clicks") == [{"tea": 12}], "the counts are restored")
    assert windows() == expected
