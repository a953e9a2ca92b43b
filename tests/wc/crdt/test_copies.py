"""Repairs, exports and reads pass on correct counts or none, even if their source is unreliable."""

from contextlib import closing, contextmanager

import pytest
from redis.connection import AbstractConnection

from tests.wc.crdt.counters import (
    HOSTS,
    KEYS,
    ORIGINS,
    before_calling,
    compact_all,
    corrupted,
    deltas,
    value,
    values,
)
from wc.counts.delta import pack
from wc.crdt import merged_view, state_export
from wc.crdt.compaction import NextBase
from wc.crdt.file_replica import FileReplica
from wc.crdt.merged_view import UnreadableCounts, View, WordsView
from wc.crdt.read_repair import Repairer
from wc.crdt.state_export import OriginExport
from wc.crdt.state_file import CorruptFile, Reader, StateError, Writer

pytestmark = pytest.mark.cluster


@pytest.fixture
def backup(tmp_path):
    return tmp_path / "backup"


def export(store, path):
    with closing(Writer(path)) as writer:
        OriginExport(writer, store, "h1").write()
        writer.finish()


@contextmanager
def opened(path):
    with closing(Reader(path)) as reader:
        file = FileReplica(reader, "job", ORIGINS, revision_of=int)
        for location, record in reader.records():
            file.add(location, "h1", record)
        yield file


def corrupt_base(client):
    key = KEYS.base("h1")
    client.set(key, corrupted(client.get(key)))


def test_repair_replaces_a_corrupt_base_instead_of_spreading_it(counter, clients):
    compact_all(counter)
    corrupt_base(clients["h1"])
    clients["h3"].flushall()

    Repairer(counter, ORIGINS).run()
    assert value(counter.stores["h3"]) == 111

    Repairer(counter, ORIGINS).run()
    assert values(counter) == [111] * 3


def test_a_replica_that_lacks_only_the_last_compacted_split_needs_no_archive(
    counter, clients, tmp_path
):
    compact_all(counter)
    (tmp_path / "archive.sqlite").unlink()
    clients["h3"].flushall()
    counter.stores["h3"].apply("h1", deltas(1, 2).items())

    Repairer(counter, ORIGINS).run()

    assert values(counter) == [111] * 3


def test_the_last_compacted_split_can_be_retracted_and_repaired(counter, counter_reaching):
    compact_all(counter)
    assert counter_reaching("h1").retract("h1", [3]) == {"h1": 0}

    report = Repairer(counter, ORIGINS).run()

    assert values(counter) == [11] * 3
    assert report.bytes == len(deltas(3)[3])


def test_a_retraction_is_reported_as_refused_if_its_delta_is_gone(counter, tmp_path):
    compact_all(counter)
    (tmp_path / "archive.sqlite").unlink()
    assert counter.retract("h1", [2, 3, 4]) == dict.fromkeys(HOSTS, 2)
    assert values(counter) == [111] * 3


def test_repair_copies_the_seal_of_a_host_that_has_no_splits(counter):
    counter.stores["h1"].seal("h2", revision=0, total=0, retracted=0)
    Repairer(counter, ["h2"]).run()
    assert counter.stores["h3"].status(["h2"]).is_final


def test_a_base_cannot_be_swapped_while_it_is_being_installed(counter, clients, monkeypatch):
    store = counter.stores["h1"]
    base = NextBase(store, "h1", counter.archive)
    base.advance(3, b"")

    def interleave_another_client(connection, commands):
        for command in commands:
            clients["h1"].ping()  # lets Redis run the commands that it has received so far
            clients["h1"].set(KEYS.staged("h1"), pack({"the": 7}))
            yield from connection.pack_command(*command)

    with monkeypatch.context() as patch:
        patch.setattr(AbstractConnection, "pack_commands", interleave_another_client)
        assert store.rebase("h1", base.pack(), 3, b"", base.digest)

    assert value(store) == 111


def test_a_corrupt_base_is_not_exported(counter, clients, backup):
    compact_all(counter)
    corrupt_base(clients["h1"])
    with pytest.raises(StateError, match="lost the counts for 3 splits"):
        export(counter.stores["h1"], backup)


def test_an_export_gives_up_if_compaction_interrupts_every_attempt(counter, backup, monkeypatch):
    monkeypatch.setattr(state_export, "TRIES", 1)
    store = counter.stores["h1"]
    with (
        before_calling(store, "stored_deltas", lambda: compact_all(counter)),
        pytest.raises(StateError, match="being compacted"),
    ):
        export(store, backup)


def test_the_later_of_two_equally_long_bases_in_an_export_is_restored(counter, clients, backup):
    compact_all(counter)
    counter.retract("h1", [2])
    store = counter.stores["h1"]
    with before_calling(store, "contents", lambda: compact_all(counter)):
        export(store, backup)
    backup.with_name("archive.sqlite").unlink()
    clients["h3"].flushall()

    with opened(backup) as file:
        counter.files["backup"] = file
        Repairer(counter, ORIGINS, sources=["backup"]).run()

    assert values(counter) == [101] * 3


def test_an_export_has_the_same_status_and_failed_splits_as_its_replica(counter, backup):
    compact_all(counter)
    counter.apply("h1", deltas(4, 5))
    counter.retract("h1", [3, 5, 6])
    store = counter.stores["h1"]
    store.seal("h1", revision=2, total=7, retracted=3)
    store.mark_dead("h1", {7: {"error": "unreadable"}})
    store.mark_dead("h2", {8: {"error": "from another origin"}})

    export(store, backup)

    with opened(backup) as file:
        assert file.status(ORIGINS).origins == store.status(ORIGINS).origins
        assert file.dead() == {"h1/7": {"error": "unreadable"}}


def test_counts_are_not_restored_if_the_file_changes_after_it_was_verified(
    counter, clients, backup, monkeypatch
):
    export(counter.stores["h1"], backup)
    clients["h3"].flushall()
    read_blob = Reader.blob
    # Editing the file would have no effect, because SQLite caches all of a small database.
    monkeypatch.setattr(Reader, "blob", lambda *arguments: corrupted(read_blob(*arguments)))

    with opened(backup) as file:
        counter.files["backup"] = file
        with pytest.raises(CorruptFile, match="changed while it was being read"):
            Repairer(counter, ORIGINS, sources=["backup"]).run()

    assert values(counter) == [111, 111, 0]


def test_a_view_adds_and_subtracts_splits_in_the_same_refresh(counter):
    view = View(ORIGINS)
    view.refresh(counter.stores["h1"])
    counter.apply("h1", deltas(4))
    counter.retract("h1", [2])

    view.refresh(counter.stores["h1"])

    assert not view.incomplete
    assert view.tally.get("the") == 1101


def test_a_read_gives_up_if_compaction_overtakes_every_attempt(counter, monkeypatch):
    monkeypatch.setattr(merged_view, "TRIES", 1)
    store = counter.stores["h1"]
    view = View(ORIGINS)

    def compact_with_a_later_split():
        counter.apply("h1", deltas(5))
        compact_all(counter)

    with (
        before_calling(store, "snapshot", lambda: counter.apply("h1", deltas(4))),
        before_calling(view, "refresh_to", compact_with_a_later_split),
        pytest.raises(UnreadableCounts, match="kept changing"),
    ):
        view.read(store)


def test_a_lookup_notices_if_the_base_is_replaced_by_one_of_the_same_size(counter):
    compact_all(counter)
    counter.apply("h1", {4: pack({"the": 1})})
    store = counter.stores["h1"]
    base = NextBase(store, "h1", counter.archive)
    base.advance(4, b"")
    assert len(base.pack()) == store.base_bytes("h1")
    view = WordsView(ORIGINS, ["the"])

    def install_base_without_trimming():
        store.rebase("h1", base.pack(), 4, b"", base.digest)

    with before_calling(store, "base_part", install_base_without_trimming):
        view.refresh(store)

    assert view.tally.get("the") == 112
