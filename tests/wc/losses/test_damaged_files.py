"""A flipped bit or a truncation in any of a host's job files is detected and repaired."""

import json
import random

import pytest

from faultline_common.files import checked_json
from tests.runner.large import large
from tests.wc.support.damage import data_files, every_damage, flipped, random_damage
from tests.wc.support.sample_job import change, submit_job
from wc.counts.delta import pack
from wc.crdt.delta_archive import Archive
from wc.inputs import sample_text
from wc.jobs import spare_copies, tombstones
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.protocol.holdings import saved_path
from wc.transfer.saved_result import summary_of, verified_summary

MANIFEST = Manifest(100, [InputFile("/a", 250, 7, "none", whole=False)], revision=2)
#: Tests that write files try only one in this many kinds of damage.
SAMPLE = 11
ROWS = [[1.5, "/a", 10], [2.5, "/b", 20], [3.5, "/c", 30]]


# Checksums and spare copies.


def test_every_flipped_bit_and_truncation_fails_the_checksum():
    for damaged in every_damage(checked_json.encode({"revision": 1})):
        with pytest.raises(checked_json.ChecksumError):
            checked_json.verified(damaged)


@pytest.mark.parametrize("value", [{"a": [1]}, ["a"], {}, 1.5, 0])
def test_json_with_a_checksum_is_still_valid_json(value):
    assert json.loads(checked_json.encode(value)) == value


def test_a_damaged_line_of_a_diagnostic_log_is_skipped(tmp_path):
    path = tmp_path / "log.jsonl"
    checked_json.append(path, ROWS)
    for damaged in list(every_damage(path.read_bytes()))[::SAMPLE]:
        path.write_bytes(damaged)
        assert all(row in ROWS for row in checked_json.read_rows(path))


@pytest.mark.parametrize("name", ["manifest.jsonl", "manifest.jsonl.spare"])
def test_a_file_can_be_read_and_repaired_after_any_damage_to_one_copy(tmp_path, name):
    folder = JobFolder(tmp_path)
    manifest_file.write(folder.manifest_path, MANIFEST)
    path = tmp_path / name
    intact = path.read_bytes()
    mtime_ns = path.stat().st_mtime_ns

    for damaged in list(every_damage(intact))[::SAMPLE]:
        path.write_bytes(damaged)
        assert folder.manifest().entries == MANIFEST.entries
        assert manifest_file.revision(folder.manifest_path) == 2
        spare_copies.repair(folder.manifest_path)
        assert (path.read_bytes(), path.stat().st_mtime_ns) == (intact, mtime_ns)


@pytest.mark.parametrize("name", ["log.jsonl", "log.jsonl.spare"])
def test_a_log_keeps_every_row_after_any_damage_to_one_copy(tmp_path, name):
    log = tmp_path / "log.jsonl"
    spare_copies.append(log, ROWS)
    path = tmp_path / name
    intact = path.read_bytes()

    for damaged in list(every_damage(intact))[::SAMPLE]:
        path.write_bytes(damaged)
        assert spare_copies.read_log(log) == ROWS
        spare_copies.repair_log(log)
        assert path.read_bytes() == intact


def test_a_job_that_has_just_been_deleted_is_left_alone(tmp_path):
    folder = JobFolder(tmp_path / "deleted")
    folder.reopen()
    spare_copies.remove(folder.manifest_path)
    spare_copies.repair(folder.manifest_path)
    assert not folder.path.exists()


def test_sample_text_that_is_no_longer_valid_is_written_again(tmp_path):
    sample_text.write(tmp_path, files=1)
    path = tmp_path / "0.txt"
    intact = path.read_bytes()
    path.write_bytes(flipped(intact, 7))
    sample_text.write(tmp_path, files=1)
    assert path.read_bytes() == intact


# Archives.


def test_a_damaged_archive_never_returns_the_wrong_counts_and_can_be_refilled(tmp_path):
    deltas = {seq: pack({f"word{seq}": seq}) for seq in range(1, 8)}
    archive = Archive(tmp_path)
    archive.add("h1", deltas.items())
    intact = archive.path.read_bytes()
    rng = random.Random(1)
    # The index has the origin, followed by the sequence number.
    keys = [index for index in range(len(intact)) if intact.startswith(b"h1", index)]
    wrong_keys = [flipped(intact, 8 * (key + 2)) for key in keys]

    for damaged in wrong_keys + [random_damage(intact, rng) for _ in range(20)]:
        archive.path.write_bytes(damaged)
        assert archive.get("h1", range(1, 9)).items() <= deltas.items()
        archive.rebuild_if_damaged()
        archive.add("h1", deltas.items())
        assert archive.get("h1", range(1, 9)) == deltas


def test_compaction_can_go_on_with_a_truncated_archive_and_keeps_what_is_left(tmp_path):
    deltas = {seq: pack({f"word{n}": seq for n in range(5000)}) for seq in range(1, 10)}
    archive = Archive(tmp_path)
    archive.add("h1", deltas.items())
    truncated = archive.path.read_bytes()[:-20000]
    archive.path.write_bytes(truncated)

    archive.add("h1", [(10, deltas[1])])
    assert archive.get("h1", [1, 5, 9, 10]) == {1: deltas[1], 5: deltas[5], 10: deltas[1]}
    assert (tmp_path / "archive.sqlite.damaged").read_bytes() == truncated


@pytest.mark.cluster
def test_a_damaged_or_missing_archive_is_refilled_from_the_other_hosts(make_stepped):
    stepped = make_stepped(compact_after_seconds=0.0)
    job = submit_job(stepped, files=9)
    job.start()
    job.wait_until_compacted()
    archive = Archive(job.folder("h2").path)

    def contents():
        return [archive.get(origin, [1, 2, 3]) for origin in ("h1", "h2")]

    before = contents()
    assert [len(deltas) for deltas in before] == [3, 3]
    archive.path.write_bytes(archive.path.read_bytes()[:50])
    job.wait_until(lambda: contents() == before, "the archive is repaired")
    archive.path.unlink()
    job.wait_until(lambda: contents() == before, "the archive is refilled")
    assert not stepped.client("h2").exists("wc:wanted")


# Whole jobs.


def damage_both_copies(path):
    for copy in (path, spare_copies.spare_of(path)):
        copy.write_bytes(flipped(copy.read_bytes(), 8 * 50))


@pytest.mark.cluster
@pytest.mark.parametrize("name", ["spec.json", "manifest.jsonl", "outcome.json", "peers.json"])
def test_a_job_recovers_from_the_replicas_if_both_copies_of_a_file_are_damaged(stepped, name):
    job = submit_job(stepped)
    job.start()
    job.wait()
    damage_both_copies(job.folder("h2").path / name)

    job.wait_until(lambda: name in stepped.node("h2").log(), "the driver notices")
    job.revise(h2=change(retract=[job.paths[1]]))
    job.paths[1].unlink()
    job.wait_and_verify()


@pytest.mark.cluster
def test_the_status_names_a_command_if_no_copy_of_a_manifest_is_left(stepped):
    job = submit_job(stepped)
    damage_both_copies(job.folder("h2").manifest_path)
    job.start()
    stepped.run(3)
    troubles = job.ask("h2", "state")["job"]["troubles"]
    assert "`fab cancel-job --job job`" in troubles["h2/driver"]


@pytest.mark.cluster
def test_damaged_tombstones_come_back_and_delete_no_other_job(stepped):
    job = submit_job(stepped, "job1")
    job.start()
    job.wait()
    jobs = job.folder("h2").path.parent
    stepped.ask(stepped.node("h2"), "delete", stdin=json.dumps({"job0": ["h2"]}))
    for path in jobs.glob(f"{tombstones.NAME}*"):
        path.write_bytes(path.read_bytes().replace(b"job0", b"job1"))

    stepped.run(3)
    assert tombstones.read(jobs) == {"job0": ["h2"]}
    job.wait_and_verify()


@pytest.mark.cluster
def test_a_saved_result_is_saved_again_if_it_is_damaged_while_the_driver_runs(make_stepped):
    stepped = make_stepped(saves_results=True)
    job = submit_job(stepped)
    job.start()
    job.wait()
    stepped.run(3)
    path = saved_path(job.folder("h2").path.parent, job.name)
    path.write_bytes(path.read_bytes().replace(b"CREATE TABLE", b"CREATE \xd4ABLE", 1))
    assert summary_of(path.parents[1], job.name) is None
    job.wait_until(lambda: path.with_suffix(".sqlite.damaged").exists(), "it is set aside")
    job.wait_until(path.exists, "it is saved again")


def ask_everything(job, host):
    """Run the commands that read a host's files. Each of them must succeed."""
    node = job.cluster.node(host)
    for command in ("state", "work", "job", "files", "uncounted"):
        job.ask(host, command)
    for command in ("jobs", "names", "announce-heal", "results"):
        job.cluster.ask(node, command)


@pytest.mark.cluster
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=large) for seed in range(2, 12))])
@pytest.mark.parametrize("stage", ["submitted", "running", "compacted"])
def test_a_job_stays_exact_if_each_file_of_a_host_is_damaged(make_stepped, stage, seed):
    stepped = make_stepped(saves_results=True, compact_after_seconds=0.0)
    stepped.ask(stepped.node("h2"), "delete", stdin=json.dumps({"old": ["h2"]}))
    job = submit_job(stepped, files=6)
    drivers = stepped.drivers()
    if stage == "running":
        drivers[1].turn()
        stepped.worker("h2").commit()
    workers = stepped.workers(index=1)
    if stage == "compacted":
        job.wait_until_compacted()
    drivers[1].kill()
    workers[1].kill()

    jobs = job.folder("h2").path.parent
    rng = random.Random(seed)
    for path in data_files(jobs):
        if path.suffix != spare_copies.SUFFIX:
            path.write_bytes(random_damage(path.read_bytes(), rng))
    if stage != "submitted":  # otherwise, the commands wait for the driver to register the job
        ask_everything(job, "h2")

    stepped.driver("h2")
    stepped.worker("h2", 1)
    job.wait_and_verify()
    job.revise(h1=change(retract=[job.paths[0]]), h2=change(retract=[job.paths[1]]))
    job.paths[0].unlink()
    job.paths[1].unlink()
    job.wait_and_verify()
    ask_everything(job, "h2")
    assert tombstones.read(jobs) == {"old": ["h2"]}
    job.wait_until(lambda: verified_summary(jobs, job.name), "the result is saved")
