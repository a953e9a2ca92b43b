"""A host's programs go on from what a power cut or a full disk has left of its files."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from faultline.counts import comparison
from faultline.jobs.state.job_state import job_state
from tests.wc.support.cluster import Cluster, eventually, kill
from tests.wc.support.disk import no_room, record_syncs
from tests.wc.support.texts import write_files
from wc.backends.modes import own_replica
from wc.cli import follow, host_status
from wc.core import config, worker_files
from wc.counts.delta import pack
from wc.driver.job_loop import JobRun
from wc.jobs import plan_progress, tombstones
from wc.jobs.folder import JobFolder
from wc.jobs.tasks import Tasks
from wc.mapreduce.on_cluster import job_of
from wc.replication.bases import delta_archive

pytestmark = pytest.mark.cluster


@pytest.fixture
def host(make_cluster: Callable[..., Cluster], tmp_path: Path) -> Cluster:
    """One host that has the job "job", and no driver or worker."""
    cluster = make_cluster(nodes=1)
    write_files(tmp_path / "in", 3, 10)
    spec = cluster.submit("job", f"{tmp_path}/in/*.txt")
    cluster.replicas().all[0].registry.open(spec)
    return cluster


def job_folder(cluster: Cluster, name: str = "h1") -> JobFolder:
    return JobFolder(cluster.node(name).folder / "jobs" / "job")


@pytest.mark.parametrize("left", [b"", b"\0" * 40])
def test_files_that_were_not_synced_hinder_no_command(host: Cluster, left: bytes) -> None:
    node, folder = host.nodes[0], job_folder(host)
    host.start()
    host.wait("job")
    for path in (folder.path / "progress.json", folder.path.parent / plan_progress.NAME):
        path.write_bytes(left)
    assert host.ask(node, "state")["job"]["published"]
    end = host.ask(node, "watch", "--job", "job")
    assert (end["phase"], end["applied"]) == ("done", 3)


def test_an_archive_whose_first_write_was_lost_is_empty(tmp_path: Path) -> None:
    (tmp_path / delta_archive.NAME).touch()
    archive = delta_archive.Archive(tmp_path)
    assert archive.get("h1", [1]) == {}
    archive.add("h1", [(1, pack({"a": 1}))])
    assert archive.get("h1", [1]) == {1: pack({"a": 1})}


def test_a_driver_syncs_a_manifest_before_any_replica_hears_of_it(
    host: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = record_syncs(monkeypatch)
    JobRun(job_folder(host), host.replicas(), config.load(host.nodes[0].config_path))
    assert synced == ["job"]


def test_drivers_complete_a_start_that_was_cut_short(cluster: Cluster, tmp_path: Path) -> None:
    # Given a job that is active on its first origin, and prepared on the others
    expected = write_files(tmp_path / "in", 6, 100)
    cluster.submit("job", f"{tmp_path}/in/*.txt")
    for name in ("h2", "h3"):
        folder = job_folder(cluster, name).path
        (folder / "spec.json").rename(folder / "spec.pending")
    # Expect it to end without another command
    cluster.start()
    cluster.wait("job")
    assert cluster.counts("job") == [expected] * 3


def test_a_redis_that_has_lost_a_retraction_does_not_show_a_complete_job(
    host: Cluster, tmp_path: Path
) -> None:
    # Given a checkpoint of a complete job, from which a file is retracted afterwards
    node = host.nodes[0]
    host.start()
    host.wait("job")
    host.client("h1").save()
    path = job_folder(host).manifest().live[0].path
    request = json.dumps({"revision": 1, "retracted": [path], "files": []})
    host.ask(node, "revise", "--job", "job", stdin=request)
    host.ask(node, "activate", "--job", "job", "--revision", "1")
    (outcome,) = host.wait("job")
    # If Redis returns to the checkpoint, and the driver has not noticed it yet
    for process in node.processes:
        kill(process)
    node.kill_redis()
    node.start_redis()
    host.load(node)
    # Expect neither its state nor its words to pass for the result
    state = job_state("job", {"h1": host.ask(node, "state")})  # type: ignore[dict-item]
    assert state
    assert state.waits_for == ("the driver on h1 to finish the job",)
    assert host.ask(node, "top")["digest"] != outcome["state"]


def test_a_deleted_job_is_not_found_in_a_redis_that_has_lost_its_deletion(host: Cluster) -> None:
    node, folder = host.nodes[0], job_folder(host)
    tombstones.add(folder.path.parent, {"job": ["h1"]})
    shutil.rmtree(folder.path)
    assert host.ask(node, "job", "--job", "job") == {}
    assert host.ask(node, "state")["job"] is None


def test_a_job_that_redis_has_lost_is_still_listed(host: Cluster) -> None:
    node = host.nodes[0]
    host.client("h1").flushall()
    assert [job["name"] for job in host.ask(node, "jobs")["jobs"]] == ["job"]
    state = job_state("job", {"h1": host.ask(node, "state")})  # type: ignore[dict-item]
    assert state
    assert state.state == "enqueueing"


def test_a_worker_and_a_plan_need_no_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan_progress, "WRITE_SECONDS", 0.0)
    with no_room(), plan_progress.writing(tmp_path) as progress:
        progress(1)
        worker_files.write(tmp_path, "worker-0", 1)
    assert [path.name for path in tmp_path.rglob("*")] == [worker_files.FOLDER]


def test_a_command_says_that_the_disk_is_full(host: Cluster) -> None:
    node, folder = host.nodes[0], job_folder(host)
    (folder.path / "manifest.next.part").symlink_to("/dev/full")
    request = json.dumps({"revision": 1, "retracted": [], "files": []})
    with pytest.raises(AssertionError, match=r"^No space left on device\. Free up disk space"):
        host.ask(node, "revise", "--job", "job", stdin=request)


def test_a_job_says_that_it_waits_for_room(host: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    settings = config.load(host.nodes[0].config_path)
    troubles = {"h1/driver": f"the disk containing {settings.jobs} is full"}
    assert next(follow.watch(settings, "job"))["troubles"] == troubles
    facts = host_status.status(settings, own_replica(settings), "job")["job"]
    assert facts
    assert facts["troubles"] == troubles


def map_tasks(folder: Path) -> Tasks:
    source = "def map(place, line): yield line, 1\ndef reduce(line, ones): yield sum(ones)"
    return Tasks("map", "app.py", source, {}, "lines", 1, f"{folder}/tasks", f"{folder}/out")


def test_a_task_tells_its_error_though_its_log_has_no_room(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    cluster = make_cluster(nodes=1, max_deliveries=1)
    write_files(tmp_path / "in", 1, 10)
    cluster.submit("job", f"{tmp_path}/in/*.txt", tasks=map_tasks(tmp_path))  # without its folder
    (job_folder(cluster).path / "task-h1.1.log").symlink_to("/dev/full")
    cluster.start()
    assert "No such file or directory" in cluster.wait("job")[0]["dead"]["h1/1"]["error"]


def test_verify_waits_for_a_job_that_every_redis_has_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    # Given a replica that lacks the job twice, and then does not answer
    lacks, down = (
        {"reachable": True, "job": None},
        {"reachable": False, "job": None, "error": "off"},
    )
    replies = iter([lacks, lacks, down])
    monkeypatch.setattr(comparison, "require", lambda *_: SimpleNamespace(name="job", created=0))
    monkeypatch.setattr(comparison, "ask", lambda *_: {"h1": next(replies)})
    monkeypatch.setattr(comparison, "POLL_SECONDS", 0.0)
    cluster: Any = SimpleNamespace(inventory=SimpleNamespace(replicas=[]))
    # Expect only the last to be a reason to give up
    assert comparison.verify(cluster, "job", 1, print)["reason"] == "h1: off."


def test_tasks_stay_done_when_redis_loses_them_after_their_files_are_removed(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    # Given map tasks that are done, and whose folder is removed
    cluster = make_cluster(nodes=1)
    write_files(tmp_path / "in", 2, 10)
    tasks = map_tasks(tmp_path)
    job_of(tasks, {}).make_folder()
    cluster.start()
    cluster.submit("job", f"{tmp_path}/in/*.txt", tasks=tasks)
    assert cluster.wait("job")[0]["complete"]
    tasks.remove_files()
    # If Redis returns empty; expect the job to be complete again
    cluster.nodes[0].kill_redis()
    cluster.nodes[0].start_redis()
    eventually(lambda: job_folder(cluster).earlier_outcome(0), "the job is reopened")
    assert cluster.wait("job")[0]["complete"]
