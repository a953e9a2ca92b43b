"""Shared compaction, in which each driver compacts its own splits for all replicas.

Before a delta is removed, a second driver (the keeper) must also have archived it.
"""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from tests.wc.support.cluster import Cluster
from tests.wc.support.replicated_job import HOSTS, JOB, ReplicatedJob, packed, total
from wc.backends.redis.result_store import ResultStore
from wc.counts import compressed, delta
from wc.crdt.compaction import BaseChanged
from wc.crdt.delta_archive import Archive
from wc.crdt.merged_view import View
from wc.crdt.shared_compaction import SharedCompaction

pytestmark = pytest.mark.cluster

OTHER = delta.pack({"another": 1, "result": 1})


class Drivers(ReplicatedJob):
    """The drivers of h1 and h2. h1 compacts its own splits, and h2 archives them as the keeper."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self.h1, self.h2 = (
            SharedCompaction(self.replicas.counter(JOB, self.archives[n]), n, HOSTS)
            for n in ("h1", "h2")
        )

    def fold(self) -> int | None:
        self.h2.keep()
        return self.h1.fold()

    def stored(self) -> list[tuple[int, list[int]]]:
        """Return one pair per replica: the last split in its base, and the splits with deltas."""
        stores = map(self.store, HOSTS)
        return [(store.dot_sets("h1").through, store.delta_seqs("h1")) for store in stores]

    def recount_differently(self, seq: int, *names: str) -> None:
        for name in names:
            self.store(name).unapply("h1", [seq])
            self.store(name).apply("h1", [(seq, OTHER)])


@pytest.fixture
def drivers(stepped, tmp_path):
    with closing(Drivers(stepped, tmp_path)) as drivers:
        drivers.apply(range(1, 11))
        yield drivers


def test_deltas_are_removed_only_after_two_hosts_have_archived_them(drivers: Drivers) -> None:
    drivers.apply([11], "h1", "h2")
    assert drivers.h1.fold() is None
    assert drivers.stored()[2] == (0, list(range(1, 11)))

    # After the keeper has archived the deltas, one compaction updates all replicas. Split 11 is
    # skipped, because h3 does not have it.
    assert drivers.fold() == 10
    assert drivers.stored() == [(10, [11]), (10, [11]), (10, [])]
    assert drivers.counts("h3") == total(range(1, 11))
    deltas = {seq: packed(seq) for seq in range(1, 11)}
    assert [drivers.archives[n].get("h1", range(1, 12)) for n in HOSTS] == [deltas, deltas, {}]


def test_the_base_is_not_written_until_there_are_enough_new_splits(
    drivers: Drivers,
) -> None:
    drivers.h2.keep()
    assert drivers.h1.fold(15) is None
    assert [through for through, _ in drivers.stored()] == [0] * 3

    # Retract split 4, which h1 has already summed, and add split 16 after the keeper has run.
    drivers.retract([4])
    drivers.apply(range(11, 16))
    drivers.h2.keep()
    drivers.apply([16])
    drivers.retract([16], "h3")
    assert drivers.h1.fold(15) == 15
    assert drivers.stored() == [(15, [16])] * 3
    assert drivers.counts("h2") == total(range(1, 17), [4])


@pytest.mark.parametrize("read_by", ["the keeper", "both"])
def test_compaction_starts_over_if_a_split_is_recounted_after_it_was_read(
    drivers: Drivers, read_by: str
) -> None:
    drivers.h2.keep()
    if read_by == "both":
        drivers.h1.fold(100)
    drivers.recount_differently(3, *HOSTS)
    with pytest.raises(BaseChanged):
        drivers.fold()
    assert drivers.fold() == 10
    assert drivers.counts("h3") == total(range(1, 11), [3]) | delta.unpack(OTHER)
    assert [drivers.archives[n].get("h1", [3]) for n in ("h1", "h2")] == [{3: OTHER}] * 2


@pytest.mark.parametrize("name", HOSTS)
def test_a_disputed_split_is_not_compacted(drivers: Drivers, name: str) -> None:
    drivers.recount_differently(3, name)
    with pytest.raises(BaseChanged):
        drivers.fold()
    assert drivers.stored() == [(0, list(range(1, 11)))] * 3


def test_replicas_receive_the_base_again_after_a_rollback(drivers: Drivers) -> None:
    drivers.fold()
    for name in ("h2", "h3"):
        drivers.wipe(name)
        drivers.apply(range(1, 11), name)
    assert drivers.fold() == 0
    assert drivers.stored() == [(10, [])] * 3


def test_a_host_can_recover_a_lost_retraction_even_if_it_has_no_archive(drivers: Drivers) -> None:
    """h3 rolls back to a base that includes a retracted split, whose delta is on no replica."""
    drivers.fold()
    before, base = drivers.store("h3").base("h1")
    drivers.retract([4])
    drivers.fold()
    drivers.wipe("h3")
    drivers.store("h3").rebase("h1", base or b"", *before.base)
    assert drivers.repair("h3") == 1
    assert drivers.counts("h3") == total(range(1, 11), [4])
    assert len(drivers.digests()) == 1


def test_compaction_archives_compressed_deltas_on_two_hosts(make_stepped, tmp_path):
    cluster, expected = make_stepped(compact_after_seconds=0.0), Counter()
    for number in range(6):
        words = [f"word-{number % 4}-{n:0100}" for n in range(500)]  # these compress well
        (tmp_path / f"{number}.txt").write_text(" ".join(words))
        expected.update(words)
    cluster.start()
    cluster.submit("job", f"{tmp_path}/*.txt", compressed=True, publish=5)
    cluster.wait("job")
    cluster.wait_until(lambda: cluster.is_compacted("job"), "the job is compacted")

    for host in HOSTS:
        store, view = ResultStore(cluster.client(host), "job"), View(HOSTS)
        assert not any(map(store.delta_seqs, HOSTS))
        view.refresh(store)
        assert dict(view.tally.items()) == expected

    # Each delta is archived twice, but the archives take less space than one uncompressed copy.
    folders = [node.folder / "jobs" / "job" for node in cluster.nodes]
    archived = [Archive(folder).get(origin, [1, 2]) for folder in folders for origin in HOSTS]
    assert [len(deltas) for deltas in archived] == [2, 0, 2, 2, 2, 0, 0, 2, 2]
    uncompressed = sum(len(data) for deltas in archived for data in deltas.values())
    assert sum((f / "archive.sqlite").stat().st_size for f in folders) < uncompressed / 2


@pytest.mark.parametrize("offset", [0, 3, 4, 19, 20, 27, 28, -1])
def test_a_flipped_bit_in_a_compressed_delta_is_detected(offset: int) -> None:
    """The offsets select the first and last byte of each field in a compressed delta."""
    original = delta.pack({f"word-{n:020}": n for n in range(1, 1000)})
    stored = bytearray(compressed.compress(original))
    assert len(stored) < len(original) / 2
    assert compressed.expand(bytes(stored)) == original
    assert delta.checksum(bytes(stored)) == delta.checksum(original)
    assert not compressed.is_damaged(bytes(stored))
    stored[offset] ^= 1
    assert compressed.is_damaged(bytes(stored))
    assert delta.is_damaged(compressed.expand(bytes(stored)))
