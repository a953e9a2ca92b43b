"""Exporting a replica to a state file, and merging that file into other replicas."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from tests.runner.machine import needs_root
from tests.support.ownership import SHARED, access, share
from tests.wc.support.replicated_job import HOSTS, JOB, ORIGINS, SPEC, ReplicatedJob, packed, total
from tests.wc.support.texts import write_files
from wc.backends.redis.job_registry import JobRegistry
from wc.cli.main import main
from wc.crdt.state_file import Base, Delta, JobRecord, StateError, Writer
from wc.crdt.store import CounterStore
from wc.errors import Rejected, Unavailable
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.spec import JobSpec
from wc.replication import side_by_side
from wc.transfer.job_export import export
from wc.transfer.job_import import merge_file

pytestmark = pytest.mark.cluster

MANIFEST = manifest_file.pack(Manifest(10, [InputFile("/x", 400, 1, "none", False)], 1))
#: The fields of an origin's status that are exported. The rest are local to each replica.
EXPORTED = attrgetter(
    *("total", "revision", "retracted_total", "copied_revision"),
    *("applied", "retracted", "retracted_unapplied", "digest"),
)


class ExportableJob(ReplicatedJob):
    def export(self, host: str, job: str = "") -> Path:
        path = self.folder / f"from-{host}.sqlite"
        export(self.replicas.by_name[host], job, path)
        return path

    def merge(self, path: Path, *targets: str, job: str = "", archive: bool = True) -> Any:
        """Merge a file into these replicas, using h1's archive unless ``archive`` is False."""
        jobs = self.folder / ("h1" if archive else "no-archive")
        with patch.object(self.replicas, "jobs", jobs):
            return merge_file(self.replicas, targets, path, job)["targets"]

    def state(self, host: str) -> Any:
        """Return the parts of a replica's state that a state file must preserve."""
        store = self.store(host)
        origins = {name: EXPORTED(origin) for name, origin in store.status(ORIGINS).origins.items()}
        return origins, store.dead(), self.counts(host)

    def dump(self, host: str) -> dict[bytes, Any]:
        """Return every key on a replica, with its serialized value."""
        client: Any = self.cluster.client(host)
        return {key: client.dump(key) for key in client.keys("*")}


@pytest.fixture
def job(stepped, tmp_path, monkeypatch):
    monkeypatch.setattr(side_by_side, "QUIET_SECONDS", 0)  # there are no commits to wait for
    with closing(ExportableJob(stepped, tmp_path)) as job:
        yield job


def fill(job, case: str) -> None:
    """Store 30 splits from h1 and 8 from h2 on all replicas. ``case`` selects their state."""
    job.apply(range(1, 9), origin="h2")
    if case == "dead splits":
        job.apply(range(1, 29))
        for name in HOSTS:
            job.store(name).mark_dead("h1", {29: {"error": "not UTF-8"}, 30: {"error": "gone"}})
    elif case == "retractions":
        job.apply(range(1, 31))
        job.retract([2, 17, 35])
    elif case == "bases":
        job.apply(range(1, 21))
        job.compact()
        job.apply(range(21, 31))
    elif case == "bases and retractions":
        job.apply(range(1, 11))
        job.retract([3])
        job.compact()  # the base excludes split 3
        job.retract([4])  # the base still includes split 4
        job.apply(range(11, 31))
        job.retract([15])
    else:
        job.apply(range(1, 31))
    for name in HOSTS:
        store = job.store(name)
        store.seal("h1", 1, 40, 3)
        store.keep_manifest("h1", 1, MANIFEST)


def test_a_replica_cannot_be_exported_if_its_counts_are_missing(job) -> None:
    fill(job, "deltas")
    path = job.export("h2")
    job.cluster.client("h3").unlink(job.store("h3").keys.deltas("h1"))
    with pytest.raises(StateError, match=r"lost the counts for 30 splits.*fab read-repair --job"):
        job.export("h3")
    assert job.merge(path, "h3")["h3"]["copied"] == 30
    assert job.state("h3") == job.state("h2")


CASES = ("deltas", "dead splits", "retractions", "bases", "bases and retractions")


@pytest.mark.parametrize("case", CASES)
def test_one_export_restores_a_cluster_that_lost_all_its_data(job, case: str) -> None:
    fill(job, case)
    before = job.state("h2")
    path = job.export("h2")

    # Merge the file into one replica, and let repair fill the other two.
    job.wipe()
    report = job.merge(path, "h1")
    assert (report["h1"]["left"], job.state("h1")) == (0, before)
    job.cluster.ask(job.cluster.node("h1"), "repair")
    assert [job.state(name) for name in HOSTS] == [before] * 3
    assert [spec.name for spec in JobRegistry(job.cluster.client("h3")).jobs()] == [JOB]

    # Merging the file again changes nothing.
    dumps = [job.dump(name) for name in HOSTS]
    report = job.merge(path, *HOSTS)
    assert [(t["copied"], t["left"]) for t in report.values()] == [(0, 0)] * 3
    assert [job.dump(name) for name in HOSTS] == dumps


def test_merging_two_partial_replicas_gives_their_union(job) -> None:
    job.apply(range(1, 21), "h1")
    job.apply(range(11, 31), "h2")
    job.apply([31], "h3")
    job.retract([5], "h1")
    job.retract([25], "h2")
    for name in ("h1", "h2"):
        assert job.merge(job.export(name), "h3")["h3"]["left"] == 0
    assert job.counts("h3") == total(range(1, 32), [5, 25])

    # The repair command can also merge h1 and h2 into h3, without changing either source.
    job.wipe("h3")
    options = ("--source", "h1", "--source", "h2", "--target", "h3")
    report = job.cluster.ask(job.cluster.node("h2"), "repair", *options)
    assert job.counts("h3") == total(range(1, 31), [5, 25])
    assert (report["left"], report["agreed"], report["unreachable"]) == (0, False, [])
    assert job.counts("h1") == total(range(1, 21), [5])


def test_repair_reports_that_its_source_and_target_agree_even_if_a_third_replica_differs(
    job,
) -> None:
    job.apply(range(1, 5), "h1")
    job.apply([9], "h2")
    report = job.cluster.ask(job.cluster.node("h1"), "repair", "--source", "h1", "--target", "h3")
    assert (report["agreed"], report["converged"], report["unreachable"]) == (True, False, [])


def test_a_file_can_be_merged_into_replicas_that_have_different_bases(job) -> None:
    job.apply(range(1, 11))
    job.retract([4])
    job.compact("h1")
    path = job.export("h1")

    # After the export, h2 gets a longer base, and h3 loses its base.
    job.apply(range(11, 16))
    job.retract([5], "h2", "h3")
    job.compact("h2")
    job.wipe("h3")
    job.apply([2, 3], "h3")
    job.retract([3], "h3")

    # Each replica ends up with the union of its own state and the file.
    report = job.merge(path, *HOSTS)
    assert all(t["left"] == 0 for t in report.values())
    assert job.counts("h1") == total(range(1, 16), [4])
    assert job.counts("h2") == total(range(1, 16), [4, 5])
    assert job.counts("h3") == total(range(1, 11), [3, 4])
    job.repair()
    assert job.all_counts() == [total(range(1, 16), [3, 4, 5])] * 3
    assert len(job.digests()) == 1


def test_an_imported_retraction_applies_even_if_the_target_has_compacted_the_split(job):
    job.apply(range(1, 11))
    job.compact("h3")
    job.retract([4], "h1", "h2")
    assert [job.store(host).dot_sets("h1").through for host in HOSTS] == [0, 0, 10]
    report = job.merge(job.export("h1"), "h3")
    assert (report["h3"]["copied"], report["h3"]["left"]) == (1, 0)
    assert job.counts("h3") == total(range(1, 11), [4])


@pytest.mark.parametrize("archive", [False, True])
def test_a_newer_base_brings_its_retractions_to_a_replica_with_an_older_one(job, archive):
    job.apply(range(1, 11))
    job.compact()
    dots, base = job.store("h3").base("h1")
    job.retract([4, 6])
    job.compact()
    path = job.export("h1")

    # h3 rolls back to the earlier base, which includes the two retracted splits.
    job.wipe("h3")
    job.store("h3").rebase("h1", base, *dots.base)
    report = job.merge(path, "h3", archive=archive)
    assert (report["h3"]["copied"], report["h3"]["left"]) == (2, 0)
    assert job.counts("h3") == total(range(1, 11), [4, 6])
    assert job.store("h3").dot_sets("h1").retracted == job.store("h1").dot_sets("h1").retracted
    assert len(job.digests()) == 1


def test_the_archive_is_needed_to_import_a_base_that_contains_a_retracted_split(job) -> None:
    job.apply(range(1, 11))
    job.compact("h1")
    path = job.export("h1")
    job.wipe()
    job.store("h2").retract("h1", [(7, packed(7))])
    report = job.merge(path, "h2", archive=False)
    assert report["h2"]["left"] == 10
    assert job.counts("h2") == {}
    assert job.merge(path, "h2")["h2"]["left"] == 0
    assert job.counts("h2") == total(range(1, 11), [7])


def test_an_export_is_complete_even_if_the_replica_is_compacted_halfway_through(
    job, monkeypatch: pytest.MonkeyPatch
) -> None:
    job.apply(range(1, 11))
    job.compact()
    job.apply(range(11, 21))
    expected = job.state("h1")
    write = Writer.write
    compacted: list[int | None] = []

    def write_and_compact(writer, record):
        write(writer, record)
        if isinstance(record, Base) and not compacted:
            compacted.extend(job.compact("h1"))

    monkeypatch.setattr(Writer, "write", write_and_compact)
    path = job.export("h1")
    assert compacted == [10]
    job.wipe()
    assert job.merge(path, "h2")["h2"]["left"] == 0
    assert job.state("h2") == expected


def test_nothing_is_merged_from_a_file_with_a_corrupt_delta(job) -> None:
    job.apply(range(1, 31))
    path = job.export("h1")
    data = path.read_bytes()
    at = data.index(b"only-21")
    path.write_bytes(data[:at] + b"X" + data[at + 1 :])
    job.wipe()
    with pytest.raises(StateError, match=r"corrupt.* should be \('deltas', 30, "):
        job.merge(path, "h1")
    assert job.dump("h1") == {}
    path.write_bytes(data)
    assert job.merge(path, "h1")["h1"]["copied"] == 30
    assert job.counts("h1") == total(range(1, 31))


def test_nothing_is_merged_from_a_truncated_file(job):
    fill(job, "bases and retractions")
    path = job.export("h1")
    path.write_bytes(path.read_bytes()[:-1000])
    job.wipe()
    with pytest.raises(StateError, match="state file"):
        job.merge(path, "h1")
    assert job.dump("h1") == {}


@pytest.mark.parametrize(
    "step", ["rebase", "apply", "retract", "seal", "keep_manifest", "mark_dead"]
)
def test_an_import_reports_a_rejected_write_and_can_be_retried(job, step) -> None:
    fill(job, "bases and retractions")
    job.store("h1").mark_dead("h1", {31: {"error": "gone"}})
    before = job.state("h1")
    path = job.export("h1")
    job.wipe()

    def forbidden(*_):
        job.replicas.by_name["h2"].client.fcall("wc_apply", 0, "h1")

    with patch.object(CounterStore, step, forbidden), pytest.raises(Rejected, match="wc_apply"):
        job.merge(path, "h2")
    assert job.merge(path, "h2")["h2"]["left"] == 0
    assert job.state("h2") == before


def flip(data: bytes, position: int) -> bytes:
    changed = bytearray(data)
    changed[position] ^= 1
    return bytes(changed)


@pytest.mark.parametrize(
    ("kind", "seq"), [("deltas", 20), ("deltas", 15), ("negatives", 4), ("base", 0)]
)
def test_corrupt_counts_are_only_exported_after_they_have_been_repaired(job, kind, seq):
    fill(job, "bases and retractions")
    expected = job.state("h1")
    client = job.cluster.client("h1")
    key = getattr(job.store("h1").keys, kind)("h1")
    if kind == "base":
        client.set(key, flip(client.get(key), -1))
    else:
        client.hset(key, seq, flip(client.hget(key, seq), -1))

    with pytest.raises(StateError, match="fab read-repair --job books"):
        job.export("h1")
    assert not list(job.folder.glob("*from-*"))

    job.repair()
    path = job.export("h1")
    job.wipe()
    job.merge(path, "h2", archive=False)
    assert job.state("h2") == expected


def test_a_replica_is_not_exported_with_an_unreadable_delta_or_manifest(job):
    fill(job, "deltas")
    keys = job.store("h1").keys
    job.cluster.client("h1").hset(keys.deltas("h1"), 1, flip(packed(1), 3))  # the format version
    job.cluster.client("h2").hset(keys.files, "h1", flip(MANIFEST, -1))
    for host in ("h1", "h2"):
        with pytest.raises(StateError, match="another replica"):
            job.export(host)


def test_nothing_is_stored_if_a_file_with_correct_checksums_has_an_invalid_record(job):
    with closing(Writer(job.folder / "state")) as writer:
        writer.write(JobRecord(JOB, SPEC.to_json()))
        writer.write(Delta(JOB, "h1", 1, packed(1)))
        writer.write(Delta(JOB, "h2", 1, flip(packed(1), -1)))
        writer.finish()
    job.wipe()
    with pytest.raises(StateError, match="corrupt"):
        job.merge(job.folder / "state", "h1")
    assert job.dump("h1") == {}


def test_a_refused_job_does_not_hold_back_the_other_jobs_in_the_file(job):
    job.apply([1, 2])
    unfinished = replace(SPEC, name="unfinished", origins=("h1", "h9"), created=0.1)
    deleted = replace(SPEC, name="deleted", created=0.2)
    JobRegistry(job.cluster.client("h1")).register([unfinished, deleted])
    path = job.export("h1")
    job.wipe()
    registry = JobRegistry(job.cluster.client("h2"))
    registry.delete({"deleted": ORIGINS})

    with pytest.raises(StateError, match=r"job unfinished .* h9.* job deleted .* 1 other job"):
        job.merge(path, "h2")
    assert registry.jobs() == [SPEC]
    assert job.counts("h2") == total([1, 2])


@pytest.mark.parametrize(
    ("added", "retracted"),
    [({3: packed(3), 4: packed(4)}, 1), ({3: packed(9)}, 1), ({3: packed(3)}, 2)],
    ids=["more splits", "other counts", "another retraction"],
)
def test_a_file_is_refused_if_the_job_was_updated_differently_after_a_restore(
    job, added, retracted
):
    job.apply([1, 2, 3], "h1")
    job.retract([1], "h1")
    job.store("h1").seal("h1", 1, 3, 1)
    job.apply([1, 2], "h2")
    job.store("h2").apply("h1", added.items())
    job.retract([retracted], "h2")
    job.store("h2").seal("h1", 1, 2 + len(added), 1)
    before = job.dump("h2")

    with pytest.raises(StateError, match="different counts for the same revision"):
        job.merge(job.export("h1"), "h2")
    assert job.dump("h2") == before


def test_a_file_is_not_merged_into_a_different_job_with_the_same_name(job):
    job.apply([1], "h1")
    path = job.export("h1")
    job.wipe("h2")
    other = JobSpec(JOB, "/y", "letters", "strict", 1, 1, ORIGINS, True, 2.0)
    JobRegistry(job.cluster.client("h2")).register([other])
    with pytest.raises(StateError, match=r"job books .* replica h2 .* different job"):
        job.merge(path, "h2")
    assert job.counts("h2") == {}


def test_the_error_lists_the_valid_names_if_a_job_or_replica_is_unknown(job):
    path = job.export("h1")
    with pytest.raises(StateError, match=r"state file has no job named 'nope'.* books"):
        job.merge(path, "h3", job="nope")
    with pytest.raises(StateError, match=r"target replica 'h9'.* h1, h2, h3"):
        job.merge(path, "h9")
    with pytest.raises(StateError, match=r"h1 has no job named 'nope'.* books"):
        job.export("h1", "nope")


def test_an_export_fails_if_the_output_directory_is_missing(job):
    with pytest.raises(StateError, match=r"Cannot write .*missing/x.sqlite: No such file"):
        export(job.replicas.by_name["h1"], "", job.folder / "missing" / "x.sqlite")


def test_a_failed_export_keeps_the_previous_file(job):
    job.apply([1], "h1")
    path = job.export("h1")
    before = path.read_bytes()
    job.cluster.node("h1").kill_redis()
    with pytest.raises(Unavailable):
        job.export("h1")
    assert path.read_bytes() == before
    assert list(job.folder.glob("*from-*")) == [path]


def test_export_and_import_can_select_a_single_job(job) -> None:
    job.apply(range(1, 4))
    other = JobSpec("other", "/y", "whitespace", "strict", 1, 1, ("h1",), True, 2.0)
    JobRegistry(job.cluster.client("h1")).register([other])
    both = job.export("h1")
    assert export(job.replicas.by_name["h1"], JOB, job.folder / "one.sqlite")["jobs"] == [JOB]
    job.wipe()
    assert job.merge(both, "h2", job=JOB)["h2"]["digests"].keys() == {JOB}
    assert [spec.name for spec in JobRegistry(job.cluster.client("h2")).jobs()] == [JOB]


def test_a_new_cluster_publishes_an_imported_job_without_any_workers(make_stepped, tmp_path):
    expected = write_files(tmp_path / "in", files=3, repeat=3)
    path = str(tmp_path / "state.sqlite")
    old = make_stepped(compact_after_seconds=0.0)
    old.start()
    old.submit("moved", f"{tmp_path}/in/*.txt")
    old.wait("moved")
    old.wait_until(lambda: old.is_compacted("moved"), "the job is compacted")
    old.ask(old.node("h1"), "export", "--out", path)

    new = make_stepped()
    new.drivers()
    new.ask(new.node("h2"), "import", "--file", path, "--target", "h2")
    new.wait("moved")
    assert new.counts("moved") == [expected] * 3


def test_the_export_and_import_commands_report_what_they_copied(job) -> None:
    job.apply(range(1, 4), "h1")
    h1, h2 = job.cluster.node("h1"), job.cluster.node("h2")
    path = job.folder / "state.sqlite"
    saved = job.cluster.ask(h1, "export", "--out", str(path))
    size = path.stat().st_size
    written = {"jobs": [JOB], "dots": 3, "bytes": size, "without_deltas": [], "partial": [JOB]}
    assert saved == {"replica": "h1"} | written
    assert path.stat().st_mode & 0o777 == 0o600
    report = job.cluster.ask(h2, "import", "--file", str(path), "--target", "h2")
    digest = job.store("h1").status(ORIGINS).digest
    assert report == {
        "jobs": [JOB],
        "targets": {"h2": {"copied": 3, "left": 0, "digests": {JOB: digest}}},
    }


def test_the_import_command_rejects_a_file_in_another_format(stepped, tmp_path, capsys):
    path, config = tmp_path / "state.json", stepped.node("h1").config_path
    path.write_text('{"not": "a database"}')
    assert main(["import", "--config", str(config), "--file", str(path)]) == 1
    assert capsys.readouterr().err.startswith("This is not a state file")


def test_an_export_does_not_overwrite_a_symlink_or_its_target(job, tmp_path) -> None:
    fill(job, "deltas")
    (tmp_path / "notes").write_text("precious")
    link = tmp_path / "link"
    link.symlink_to("notes")
    with pytest.raises(StateError, match="symlink"):
        export(job.replicas.by_name["h1"], "", link)
    assert link.read_text() == "precious"


def test_an_empty_replica_does_not_replace_an_earlier_backup(job) -> None:
    fill(job, "deltas")
    path = job.export("h1")
    backup = path.read_bytes()
    job.cluster.client("h1").flushall()
    with pytest.raises(StateError, match="no jobs to export"):
        job.export("h1")
    assert path.read_bytes() == backup


@needs_root
def test_an_export_is_private_unless_it_replaces_a_shared_file(job):
    path = job.export("h1")
    assert access(path) == (0, 0, 0o600)

    share(path)
    assert access(job.export("h1")) == SHARED
