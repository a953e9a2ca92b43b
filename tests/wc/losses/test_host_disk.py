"""A host's programs keep working after a power cut or a full disk has damaged their files."""

import shutil
from types import SimpleNamespace

import msgspec
import pytest

from faultline.cluster.counts import verify
from faultline.cluster.jobs.progress.job_queries import job_state
from tests.wc.support.cluster import Cluster, eventually
from tests.wc.support.disk import no_room, record_syncs
from tests.wc.support.sample_job import change, submit_job
from wc.counts.delta import pack
from wc.crdt import delta_archive
from wc.host import config, worker_files
from wc.jobs import plan_progress, tombstones
from wc.jobs.tasks import Tasks
from wc.mapreduce.on_cluster import job_of
from wc.protocol.host_state import HostState
from wc.queries import job_watch


@pytest.fixture
def host(make_stepped):
    return make_stepped(nodes=1)


@pytest.fixture
def job(host):
    return submit_job(host)


def host_state(host):
    return msgspec.convert(host.ask(host.node("h1"), "state"), HostState)


# Power cuts.


@pytest.mark.cluster
@pytest.mark.parametrize("content", [b"", b"\0" * 40], ids=["empty", "zeros"])
def test_commands_still_work_if_a_power_cut_has_damaged_the_progress_files(host, job, content):
    host.start()
    job.wait()
    folder = job.folder("h1").path
    (folder / "progress.json").write_bytes(content)
    (folder.parent / plan_progress.NAME).write_bytes(content)

    assert host_state(host).job.published
    last = job.ask("h1", "watch")
    assert (last["phase"], last["applied"]) == ("done", 3)


def test_a_zero_length_archive_file_is_treated_as_an_empty_archive(tmp_path):
    (tmp_path / delta_archive.NAME).touch()
    archive = delta_archive.Archive(tmp_path)
    assert archive.get("h1", [1]) == {}
    archive.add("h1", [(1, pack({"a": 1}))])
    assert archive.get("h1", [1]) == {1: pack({"a": 1})}


@pytest.mark.cluster
def test_a_driver_syncs_the_job_directory_before_it_writes_to_redis(host, job, monkeypatch):
    synced = record_syncs(monkeypatch)
    host.driver("h1").run_to("before-turn")
    assert synced == [job.name]
    assert host.client("h1").keys() == []


@pytest.mark.cluster
def test_a_job_starts_on_every_host_even_if_only_one_host_activated_it(stepped):
    job = submit_job(stepped)
    for host in ("h2", "h3"):
        folder = job.folder(host).path
        (folder / "spec.json").rename(folder / "spec.pending")
    job.start()
    job.wait_and_verify()


@pytest.mark.cluster
def test_a_job_is_not_shown_as_finished_after_redis_loses_a_retraction(host, job):
    host.start()
    job.wait()
    host.client("h1").save()
    job.revise(h1=change(retract=[job.paths[0]]))
    (outcome,) = job.wait()

    # Redis rolls back to the checkpoint while the driver is down.
    host.node("h1").power_off()
    host.restart_redis("h1")

    state = job_state(job.name, {"h1": host_state(host)})
    assert state.waits_for == ("the driver on h1 to finish the job",)
    assert job.ask("h1", "top")["digest"] != outcome.state


@pytest.mark.cluster
def test_a_deleted_job_stays_hidden_even_if_redis_still_has_it(host, job):
    (driver,) = job.enqueue()
    driver.kill()
    folder = job.folder("h1").path
    tombstones.add(folder.parent, {job.name: ["h1"]})
    shutil.rmtree(folder)

    assert job.ask("h1", "job") == {}
    assert host_state(host).job is None


@pytest.mark.cluster
def test_a_job_is_listed_even_if_redis_has_lost_it(host, job):
    (driver,) = job.enqueue()
    driver.kill()
    host.client("h1").flushall()

    assert [row["name"] for row in host.ask(host.node("h1"), "jobs")["jobs"]] == [job.name]
    assert job_state(job.name, {"h1": host_state(host)}).state == "enqueueing"


def test_verification_stops_waiting_for_a_lost_job_if_the_replica_becomes_unreachable(monkeypatch):
    job_missing = HostState(reachable=True)
    unreachable = HostState(error="off")
    replies = iter([job_missing, job_missing, unreachable])
    spec = SimpleNamespace(name="job", created=0, other_rules=False)
    monkeypatch.setattr(verify, "require", lambda *_: spec)
    monkeypatch.setattr(verify, "with_replacement", lambda _, spec: spec)
    monkeypatch.setattr(verify, "ask", lambda *_: {"h1": next(replies)})
    monkeypatch.setattr(verify, "POLL_SECONDS", 0.0)
    cluster = SimpleNamespace(inventory=SimpleNamespace(replicas=[]))
    assert verify.verify_job(cluster, "job", 1, print)["reason"] == "h1: off."


# Full disks.


def test_a_full_disk_does_not_prevent_planning_or_worker_startup(tmp_path, monkeypatch):
    monkeypatch.setattr(plan_progress, "WRITE_SECONDS", 0.0)
    with no_room(), plan_progress.writing(tmp_path) as progress:
        progress(1)
        worker_files.write(tmp_path, "worker-0", 1)
    assert [path.name for path in tmp_path.rglob("*")] == [worker_files.FOLDER]


@pytest.mark.cluster
def test_a_command_reports_a_full_disk_without_a_traceback(job):
    (job.folder("h1").path / "manifest.next.part").symlink_to("/dev/full")
    with pytest.raises(AssertionError, match=r"^No space left on device\. Free up disk space"):
        job.revise()


@pytest.mark.cluster
def test_a_full_disk_is_shown_in_the_progress_and_state_of_a_job(host, job, monkeypatch):
    job.enqueue()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    settings = config.load(host.node("h1").config_path)
    troubles = {"h1/driver": f"the disk containing {settings.jobs} is full"}
    assert next(job_watch.watch(settings, job.name)).troubles == troubles
    assert host_state(host).job.troubles == troubles


# Map-reduce tasks. Each task runs in a forked process, so these tests need a real worker.


@pytest.fixture(scope="module")
def real_host(tmp_path_factory):
    # The long lease ensures that a task is never delivered twice, even on a busy machine.
    options = {"nodes": 1, "max_deliveries": 1, "lease_seconds": 600.0}
    with Cluster(tmp_path_factory.mktemp("tasks"), **options) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def tasks(tmp_path):
    source = "def map(place, line): yield line, 1\ndef reduce(line, ones): yield sum(ones)"
    return Tasks("map", "app.py", source, {}, "lines", 1, f"{tmp_path}/tasks", f"{tmp_path}/out")


@pytest.mark.cluster
def test_a_task_reports_its_error_even_if_its_log_cannot_be_written(real_host, tasks):
    """The task fails because the directory for its intermediate files was never created."""
    with real_host.hold("h1", "after-claim"):
        job = submit_job(real_host, "failing", files=1, tasks=tasks)
        (job.folder("h1").path / "task-h1.1.log").symlink_to("/dev/full")
    (outcome,) = real_host.wait(job.name)
    assert "No such file or directory" in outcome.dead["h1/1"]["error"]


@pytest.mark.cluster
def test_tasks_stay_complete_if_redis_loses_them_after_cleanup(real_host, tasks):
    job_of(tasks, {}).make_folder()
    job = submit_job(real_host, "cleaned", files=1, tasks=tasks)
    assert real_host.wait(job.name)[0].complete
    tasks.remove_files()

    real_host.restart_redis("h1")

    eventually(lambda: job.folder("h1").earlier_outcome(0), "the driver reopens the job")
    assert real_host.wait(job.name)[0].complete


@pytest.mark.cluster
def test_a_driver_retries_compaction_if_it_cannot_write_the_archive(make_stepped):
    cluster = make_stepped(nodes=1, compact_after_seconds=0.0)
    job = submit_job(cluster)
    (obstacle := job.folder("h1").path / delta_archive.NAME).mkdir()
    job.start()
    job.wait_until(lambda: "compaction failed" in cluster.node("h1").log(), "compaction fails")
    assert not cluster.is_compacted(job.name)

    obstacle.rmdir()
    job.wait_until_compacted()
    job.wait_and_verify()
