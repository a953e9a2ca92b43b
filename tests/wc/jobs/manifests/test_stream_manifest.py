"""A stream's manifest assigns its inputs to splits."""

from __future__ import annotations

import pytest

from wc.crdt import bitmap
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.splits import FileSplit, SharedSplit
from wc.jobs.manifests.stream_manifest import StreamManifest


def files(number: int, size: int = 100) -> list[FileSplit]:
    return [FileSplit(f"/in/{name}", 0, size, size, 7, "none") for name in range(number)]


def paths(manifest: StreamManifest) -> list[str]:
    """Return the paths of the inputs in all splits, in order."""
    found = []
    for _, split in manifest.splits(1, manifest.total):
        many = split.files if isinstance(split, SharedSplit) else [split]
        found += [file.path for file in many]
    return found


def test_each_file_is_sent_once_unless_the_stream_loops() -> None:
    inputs = files(10)
    once = StreamManifest(Schedule(0, 0, 5), inputs, 0, 1)
    assert paths(once) == [file.path for file in inputs]
    looped = StreamManifest(Schedule(0, 5, 5, loop=True), inputs, 0, 1)
    assert paths(looped) == 2 * [file.path for file in inputs] + [f.path for f in inputs[:5]]
    assert looped.files == 25
    assert looped.total_bytes == 2500


def test_a_host_sends_nothing_if_it_has_no_files() -> None:
    manifest = StreamManifest(Schedule(0, 5, 5, loop=True), (), 1, 3)
    assert (manifest.total, manifest.files) == (0, 0)


def test_small_files_share_a_split_if_they_are_due_at_the_same_time() -> None:
    """Large and compressed files get their own splits, and the order of the files is preserved."""
    inputs = files(20)
    inputs[3] = FileSplit("/in/large", 0, 1 << 20, 1 << 20, 7, "none")
    inputs[15] = FileSplit("/in/packed", 0, 100, 100, 7, "gzip")
    manifest = StreamManifest(Schedule(100, 0, 20, batch=10), inputs, 0, 1)
    assert paths(manifest) == [file.path for file in inputs]
    sizes = [split.file_count for _, split in manifest.splits(1, manifest.total)]
    assert sizes == [3, 1, 6, 5, 1, 4]
    assert [manifest.due_at(seq) for seq in range(1, 7)] == [100.0] * 3 + [100.5] * 3
    assert manifest.inputs_until(3) == 10
    assert manifest.bytes_until(2) == 300 + (1 << 20)
    assert (manifest.due_until(100.2), manifest.due_before(0.5), manifest.due_until(99)) == (
        3,
        3,
        0,
    )


@pytest.mark.parametrize("total", [None, 4])
def test_a_stream_manifest_survives_serialization(total: int | None) -> None:
    schedule = Schedule(3.5, 20, 7, poisson=True, seed=5, loop=True)
    manifest = StreamManifest(schedule, files(3), 1, 3, 2, total)
    again = manifest_file.unpack(manifest_file.pack(manifest))
    assert isinstance(again, StreamManifest)
    assert (again.total, again.revision, again.index, again.host_count) == (manifest.total, 2, 1, 3)
    assert paths(again) == paths(manifest)


def test_the_old_version_of_a_watched_file_is_retracted_if_it_is_rewritten_or_renamed() -> None:
    manifest = StreamManifest(Schedule(0, 0, 1), (), 0, 3)
    assert manifest.total == 0
    for number, file in enumerate([*files(3), *files(1, size=7)]):
        assert not manifest.contains(file)
        manifest.append(file, number / 2)
        assert manifest.contains(file)
    manifest.retract_renamed(manifest.latest("/in/2"))
    again = manifest_file.unpack(manifest_file.pack(manifest.truncated(manifest.total)))
    assert isinstance(again, StreamManifest)
    assert paths(again) == paths(manifest) == ["/in/0", "/in/1", "/in/2", "/in/0"]
    assert (again.total, again.revision, list(again.due)) == (4, 1, [0, 0.5, 1, 1.5])
    assert again.retracted() == manifest.retracted() == [1, 3]
    assert not again.contains(again.inputs[2])


def test_dropped_splits_are_excluded_from_the_counted_inputs() -> None:
    manifest = StreamManifest(Schedule(0, 3, 1, loop=True), files(2), 0, 1)
    dropped = bytearray()
    bitmap.add(dropped, 1)
    assert {file.path: times for file, times in manifest.counted(b"").items()} == {
        "/in/0": 2,
        "/in/1": 1,
    }
    assert {file.path: times for file, times in manifest.counted(dropped).items()} == {
        "/in/0": 1,
        "/in/1": 1,
    }
