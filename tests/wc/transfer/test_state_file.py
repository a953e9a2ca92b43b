"""The state file format. Records survive a round trip, and a corrupt file is rejected entirely."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.runner.random_examples import UNICODE
from wc.counts import delta
from wc.counts.compressed import compress
from wc.crdt import bitmap
from wc.crdt.state_file import (
    APPLICATION,
    SAVED,
    Base,
    DeadSplit,
    Delta,
    JobRecord,
    ManifestCopy,
    Negative,
    Reader,
    Record,
    RetractedDots,
    Seal,
    StateError,
    Writer,
)
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.spec import JobSpec
from wc.transfer.job_import import open_jobs

SPEC = JobSpec("books", "/x/\udcff*.txt", "whitespace", "strict", 1, 1, ("h1", "h2"), True, 1.5)
JOB = JobRecord("books", SPEC.to_json())
PACKED = manifest_file.pack(Manifest(100, [InputFile("/x/a.txt", 250, 7, "none", False)], 2))


def write(path: Path, records: Iterable[Record]) -> None:
    path.unlink(missing_ok=True)
    with closing(Writer(path)) as writer:
        for record in records:
            writer.write(record)
        writer.finish()


def read_jobs(path: Path) -> list[Record]:
    """Check a file as an import does, and return its records."""
    with open_jobs(path), closing(Reader(path)) as reader:
        return [record for _, record in reader.records()]


def packed(seq: int) -> bytes:
    return delta.pack({"the": seq, f"w{seq}": 1})


def sample() -> list[Record]:
    return [
        JOB,
        Seal("books", "h1", 9, 2, 3),
        ManifestCopy("books", "h1", PACKED),
        Negative("books", "h1", 2, packed(2)),
        Base("books", "h1", 5, bitmap.bits_up_to(1), "ab" * 20, packed(14)),
        Delta("books", "h1", 6, packed(6)),
        Delta("books", "h1", 7, packed(7)),
        RetractedDots("books", "h1", bitmap.bits_up_to(2)),
        DeadSplit("books", "h1", 8, json.dumps({"error": "no UTF-8: \udcff"})),
    ]


KINDS = (JobRecord, Seal, ManifestCopy, Negative, Base, Delta, RetractedDots, DeadSplit)


def rank(record: Record) -> int:
    """Return a sort key that puts records in the order of their tables."""
    return KINDS.index(type(record))


seqs = st.integers(1, 2**20)
origins = st.sampled_from(SPEC.origins)
bitmaps = st.binary(max_size=40)
few_words = st.sampled_from(["", "a", "the", "é"])
packed_counts = st.dictionaries(few_words, st.integers(1, 2**40), max_size=3).map(delta.pack)
digests = st.text("0123456789abcdef", min_size=40, max_size=40)
errors = st.text(UNICODE, max_size=20).map(lambda error: json.dumps({"error": error}))
rows = st.one_of(
    st.builds(Seal, st.just("books"), origins, *[st.integers(0, 10**6)] * 3),
    st.just(ManifestCopy("books", "h2", PACKED)),
    st.builds(Delta, st.just("books"), origins, seqs, packed_counts),
    st.builds(Negative, st.just("books"), origins, seqs, packed_counts),
    st.builds(Base, st.just("books"), origins, seqs, bitmaps, digests, packed_counts),
    st.builds(RetractedDots, st.just("books"), origins, bitmaps),
    st.builds(DeadSplit, st.just("books"), origins, seqs, errors),
)


@given(st.lists(rows, max_size=8))
def test_records_are_read_in_merge_order_regardless_of_write_order(
    tmp_path_factory: pytest.TempPathFactory, found: list
) -> None:
    path = tmp_path_factory.getbasetemp() / "any.sqlite"
    write(path, [*found, JOB])
    assert read_jobs(path) == sorted([*found, JOB], key=rank)


def test_the_same_records_produce_identical_files(tmp_path: Path) -> None:
    write(tmp_path / "a", sample())
    write(tmp_path / "b", sample())
    assert (tmp_path / "a").read_bytes() == (tmp_path / "b").read_bytes()


@pytest.mark.parametrize("application", [APPLICATION, SAVED])
def test_only_a_saved_result_keeps_deltas_compressed(tmp_path: Path, application: int) -> None:
    plain = delta.pack({f"word-{number}": 1 for number in range(2000)})
    with closing(Writer(tmp_path / "state", application)) as writer:
        writer.write(JOB)
        writer.write(Delta("books", "h1", 1, compress(plain)))
        writer.finish()
    _, record = read_jobs(tmp_path / "state")
    assert (record.packed == plain) == (application == APPLICATION)


def assert_rejected(path: Path, message: str = "state file") -> None:
    with pytest.raises(StateError, match=message):
        Reader(path)


def test_a_truncated_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "state"
    write(path, sample())
    whole = path.read_bytes()
    for length in (0, 1, 16, 100, *range(512, len(whole), 512), len(whole) - 1):
        path.write_bytes(whole[:length])
        assert_rejected(path)


def test_a_corrupt_byte_never_changes_the_records_that_are_read(tmp_path: Path) -> None:
    """The file must be rejected, unless the byte is one that SQLite stores redundantly."""
    path = tmp_path / "state"
    write(path, sample())
    whole = path.read_bytes()

    # SQLite's pages are mostly empty, so sample only the bytes that are in use.
    used = [at for at, byte in enumerate(whole) if byte][::7]
    rejected = 0
    for at in used:
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x11]) + whole[at + 1 :])
        try:
            found = read_jobs(path)
        except StateError:
            rejected += 1
        else:
            assert found == sample()
    assert rejected > 0.9 * len(used)


def test_a_file_is_rejected_if_its_schema_is_not_valid_utf8(tmp_path: Path) -> None:
    path = tmp_path / "state"
    write(path, sample())
    path.write_bytes(path.read_bytes().replace(b"CREATE TABLE", b"CREATE \xffABLE"))
    assert_rejected(path, "corrupt")


def write_edited_sample(path: Path, *statements: str) -> None:
    """Write the sample file, and then modify it with SQL statements."""
    write(path, sample())
    with closing(sqlite3.connect(path)) as db, db:
        for statement in statements:
            db.execute(statement)


EDITS = {
    "deleted row": (
        "DELETE FROM deltas WHERE seq = 6",
        r"should be \('deltas', 2, .* are \('deltas', 1, ",
    ),
    "added row": (
        "INSERT INTO seals VALUES ('books', 'h2', 1, 1, 1)",
        r"should be \('seals', 1, .* are \('seals', 2, ",
    ),
    "changed value": (
        "UPDATE marks SET retracted = x'00'",
        r"should be \('marks', 1, .* are \('marks', 1, ",
    ),
    "missing checksums": ("DELETE FROM sums", r"should be None, but are \('jobs', 1, "),
    "extra checksum": (
        "INSERT INTO sums VALUES ('other', 0, '')",
        r"should be \('other', 0, ''\), but are None",
    ),
    "missing table": ("DROP TABLE dead", "expected schema"),
    "extra view": ("CREATE VIEW v AS SELECT 1", "expected schema"),
    "extra trigger": (
        "CREATE TRIGGER t AFTER INSERT ON jobs BEGIN SELECT 1; END",
        "expected schema",
    ),
    "another program's file": ("PRAGMA application_id = 7", "not a state file"),
    "another format": (
        "PRAGMA user_version = 3",
        "format 3, .* reads format 2. Import it .* version that wrote it",
    ),
}


@pytest.mark.parametrize("case", EDITS)
def test_a_file_is_rejected_if_it_was_edited_with_sqlite(tmp_path: Path, case: str) -> None:
    statement, message = EDITS[case]
    write_edited_sample(tmp_path / "state", statement)
    assert_rejected(tmp_path / "state", message)


VALID_DELTA = packed(1)
INVALID_RECORDS: dict[str, tuple[Record, str]] = {
    "malformed delta": (
        Delta("books", "h1", 1, b"FLD\1 and no more"),
        "Table deltas .*'books', 'h1', 1.: ",
    ),
    "split number 0": (
        Negative("books", "h1", 0, VALID_DELTA),
        "negatives .*'books', 'h1', 0.* got 0",
    ),
    "split number too large": (Negative("books", "h1", 2**32, VALID_DELTA), "between 1 and"),
    "unknown host": (Delta("books", "h9", 1, VALID_DELTA), "unknown host"),
    "unknown job": (Seal("other", "h1", 1, 1, 0), "Table seals .*'other', 'h1'"),
    "negative total": (Seal("books", "h1", -1, 1, 0), "between 0 and .* got -1"),
    "malformed base": (
        Base("books", "h1", 1, b"", "ab" * 20, b"?"),
        "Table bases .*'books', 'h1', 1",
    ),
    "malformed digest": (Base("books", "h1", 1, b"", "xy", VALID_DELTA), "40 hex digits, got 'xy'"),
    "malformed manifest": (
        ManifestCopy("books", "h1", b"?"),
        "Table manifests .*(damaged|corrupt)",
    ),
    "malformed JSON": (DeadSplit("books", "h1", 1, "{"), "Table dead .*'books', 'h1', 1, '{'"),
    "error of the wrong type": (DeadSplit("books", "h1", 1, "[]"), "must be a JSON object"),
    "another job's specification": (JobRecord("b", SPEC.to_json()), "another job, books"),
    "malformed specification": (JobRecord("b", "{}"), "job b .* Invalid job specification"),
}


@pytest.mark.parametrize("case", INVALID_RECORDS)
def test_an_invalid_record_is_rejected(tmp_path: Path, case: str) -> None:
    record, message = INVALID_RECORDS[case]
    write(tmp_path / "state", [JOB, record])
    with pytest.raises(StateError, match=f"(?=.*state file).*{message}"):
        read_jobs(tmp_path / "state")


def test_a_value_is_rejected_if_it_is_too_large_for_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "state"
    write(path, [JOB, RetractedDots("books", "h1", b"\xff" * 5000)])
    monkeypatch.setattr("wc.crdt.state_file.MAX_ROW_BYTES", 4999)
    assert_rejected(path, "corrupt.*too big")


def test_a_text_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "state"
    path.write_bytes(b"This is not a database. " * 100)
    assert_rejected(path, "not a state file")


def test_a_missing_file_raises_file_not_found(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        read_jobs(tmp_path / "missing")
