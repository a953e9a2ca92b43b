"""A manifest puts every input byte in exactly one split, and never renumbers a split."""

from __future__ import annotations

import zlib
from collections import Counter
from itertools import count
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import (
    SHARED_BYTES,
    Entry,
    InputFile,
    Manifest,
    ManifestError,
    files_of,
    group_small_files,
)
from wc.jobs.manifests.splits import FileSplit, SharedFile, SharedSplit, split_from_json

#: A strategy for lists of files. Each file is a pair: its size, and whether it must be read whole.
SHAPES = st.lists(st.tuples(st.integers(0, 60), st.booleans()), max_size=25)
SPLIT_BYTES, MOST = st.integers(1, 50), st.integers(1, 6)


def input_files(shapes: list[tuple[int, bool]], numbers: count[int]) -> list[InputFile]:
    return [InputFile(f"/x/{next(numbers)}", s, 7, "none", whole) for s, whole in shapes]


def covered(files: Manifest, seqs: range | list[int]) -> Counter[tuple[str, int]]:
    """Return the number of splits that cover each (path, offset) pair.

    Every file also has an entry at offset -1, so that empty files appear in the result.
    """
    found: Counter[tuple[str, int]] = Counter()
    for seq in seqs:
        split = files.split(seq)
        if isinstance(split, FileSplit):
            found.update(
                (split.path, at) for at in range(split.offset, split.offset + split.length)
            )
            found[split.path, -1] += split.offset == 0
        else:
            found.update((p.path, at) for p in split.files for at in range(-1, p.size))
    return found


def bytes_of(files: list[InputFile]) -> Counter[tuple[str, int]]:
    return Counter((f.path, at) for f in files for at in range(-1, f.size))


@given(SHAPES, SPLIT_BYTES, MOST)
def test_every_byte_is_in_exactly_one_split(
    shapes: list[tuple[int, bool]], split_bytes: int, most: int
) -> None:
    files = input_files(shapes, count())
    made = Manifest(split_bytes, group_small_files(files, most, split_bytes))
    assert covered(made, range(1, made.total + 1)) == bytes_of(files)
    assert list(made.splits(1, made.total)) == [
        (s, made.split(s)) for s in range(1, made.total + 1)
    ]
    assert made.total_bytes == sum(f.size for f in files)
    assert sum(made.split(seq).length for seq in range(1, made.total + 1)) == made.total_bytes

    # Shared splits must respect the size and file limits, and contain no unsplittable files.
    for seq in range(1, made.total + 1):
        split = made.split(seq)
        assert split_from_json(split.to_json()) == split
        if isinstance(split, SharedSplit):
            assert 2 <= split.file_count <= most
            assert split.length <= split_bytes
            assert not any(f.whole for f in files if f.path in {p.path for p in split.files})
    for outside in (0, made.total + 1):
        with pytest.raises(IndexError):
            made.split(outside)


@given(SHAPES, SPLIT_BYTES, MOST, st.lists(st.tuples(st.randoms(), SHAPES), max_size=4))
def test_revisions_never_change_an_existing_split(
    shapes: list[tuple[int, bool]], split_bytes: int, most: int, changes: list
) -> None:
    """Each revision retracts some random files and adds new ones."""
    numbers = count()
    wanted = input_files(shapes, numbers)
    now = Manifest(split_bytes, group_small_files(wanted, most, split_bytes))
    for revision, (random, more) in enumerate(changes, start=1):
        before = now
        gone = {f.path for f in wanted if random.random() < 0.3}
        added = input_files(more, numbers)
        recounted = {f.path for f in before.recounted(gone)}
        now = before.revise(revision, gone, group_small_files(added, most, split_bytes))
        wanted = [f for f in wanted if f.path not in gone] + added

        # Existing splits are unchanged, and retracted splits stay retracted.
        assert [*before.splits(1, before.total)] == [*now.splits(1, before.total)]
        assert set(before.retracted()) <= set(now.retracted())
        assert all(seq <= before.total for seq in now.retracted())

        # The live splits cover each remaining file exactly once.
        live = sorted(set(range(1, now.total + 1)) - set(now.retracted()))
        assert covered(now, live) == bytes_of(wanted)
        assert sorted(now.live) == sorted(wanted)
        assert now.total_bytes == sum(f.size for f in wanted)

        # The revision retracts only the removed files and the files that shared a split with them.
        newly = set(now.retracted()) - set(before.retracted())
        assert {path for path, _ in covered(now, sorted(newly))} == gone | recounted

        # The revision survives serialization.
        again = manifest_file.unpack(manifest_file.pack(now))
        assert (again.entries, again.revision, again.retracted()) == (
            now.entries,
            revision,
            now.retracted(),
        )


def test_small_files_are_grouped_even_if_other_files_come_between_them() -> None:
    small = [InputFile(f"/s{n}", 10, 1, "none", False) for n in range(5)]
    zipped = InputFile("/z", 10, 1, "gzip", True)
    large = InputFile("/l", SHARED_BYTES + 1, 1, "none", False)
    files = [small[0], zipped, small[1], large, *small[2:]]
    expected: list[Entry] = [zipped, large, tuple(small[:2]), tuple(small[2:4]), small[4]]
    assert group_small_files(files, 2, 1 << 20) == expected
    assert group_small_files(files, 1, 1 << 20) == files
    assert group_small_files(files, 64, 9) == files


SMALL = tuple(InputFile(f"/s/{n}\udc80\n", 3, n, "none", False) for n in range(3))
FILES = Manifest(100, [InputFile("/a", 250, 7, "none", False), SMALL], 4)


def test_a_manifest_survives_a_round_trip_through_a_file(tmp_path: Path) -> None:
    path = tmp_path / "manifest.jsonl"
    manifest_file.write(path, FILES)
    assert manifest_file.read(path).entries == FILES.entries
    assert manifest_file.revision(path) == 4
    assert path.read_text().count("\n") == 4


def test_a_manifest_file_records_which_files_are_retracted(tmp_path: Path) -> None:
    path = tmp_path / "manifest.jsonl"
    retracted = InputFile("/a", 250, 7, "none", False, True)
    live = [InputFile("/b.gz", 250, 7, "gzip", True), InputFile("/\udc80", 0, 7, "none", False)]
    manifest_file.write(path, Manifest(100, [retracted, *live], 2))
    found = manifest_file.read(path)
    assert (found.total, found.retracted(), found.revision) == (5, [1, 2, 3], 2)
    assert list(found.live) == live


def test_a_manifest_is_refused_if_it_is_truncated_or_inconsistent() -> None:
    whole = zlib.decompress(manifest_file.pack(FILES))
    for at in range(len(whole) - 1):
        with pytest.raises(ManifestError, match="corrupt"):
            manifest_file.unpack(zlib.compress(whole[:at]))
    with pytest.raises(ManifestError, match="lists 4 splits"):
        manifest_file.unpack(zlib.compress(whole.replace(b'"sealed": 4', b'"sealed": 5')))


def test_a_manifest_is_refused_if_it_is_too_large_for_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manifest_file, "LARGEST_VALUE", 50)
    with pytest.raises(ManifestError, match=r"limit of 50 bytes.* several jobs"):
        manifest_file.write(tmp_path / "manifest.jsonl", FILES)
    assert not list(tmp_path.iterdir())


def test_a_shared_split_is_described_by_its_first_file_and_its_file_count() -> None:
    split = FILES.split(4)
    assert isinstance(split, SharedSplit)
    assert [f.path for f in files_of(SMALL)] == [p.path for p in split.files]
    assert (
        SharedSplit((SharedFile("/a", 1, 1), SharedFile("/b", 1, 1))).describe()
        == "/a and 1 more file"
    )
    assert SharedSplit((SharedFile("/a", 1, 1),) * 64).describe() == "/a and 63 more files"
