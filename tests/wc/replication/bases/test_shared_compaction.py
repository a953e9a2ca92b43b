"""Compaction that drivers share: each folds its own origin for all, and two hosts archive it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.wc.replication.bases.test_compaction import JOB, NAMES, Bench, content, total
from tests.wc.support.cluster import Cluster, eventually
from wc.backends.redis.result_store import ResultStore
from wc.counts import compressed, delta
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.next_base import BaseChanged
from wc.replication.bases.shared_compaction import SharedCompaction
from wc.replication.merged_view import View

pytestmark = pytest.mark.cluster

OTHER = delta.pack({"another": 1, "result": 1})


class Drivers(Bench):
    """The drivers of three origins. h1 has the dots, and h2 is its keeper."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self.h1, self.h2 = (
            SharedCompaction(self.replicas, self.replicas.by_name[n], JOB, NAMES, self.archives[n])
            for n in ("h1", "h2")
        )

    def fold(self) -> int | None:
        self.h2.keep()
        return self.h1.fold()

    def stored(self) -> list[tuple[int, list[int]]]:
        """Each replica's last dot in the base, and its separate deltas."""
        stores = map(self.store, NAMES)
        return [(store.dot_sets("h1").through, store.delta_seqs("h1")) for store in stores]

    def count_again(self, seq: int, *names: str) -> None:
        for name in names:
            self.store(name).unapply("h1", [seq])
            self.store(name).apply("h1", [(seq, OTHER)])


@pytest.fixture
def drivers(cluster: Cluster, tmp_path: Path) -> Iterator[Drivers]:
    made = Drivers(cluster, tmp_path)
    made.apply(range(1, 11))
    yield made
    made.replicas.close()


def test_deltas_leave_the_replicas_once_two_archives_have_them(drivers: Drivers) -> None:
    # Given a dot that not all replicas have yet; expect nothing to happen before the keeper is done
    drivers.apply([11], "h1", "h2")
    assert drivers.h1.fold() is None
    assert drivers.stored()[2] == (0, list(range(1, 11)))
    # If it is; expect one fold to serve all replicas
    assert drivers.fold() == 10
    assert drivers.stored() == [(10, [11]), (10, [11]), (10, [])]
    assert drivers.value("h3") == total(range(1, 11))
    deltas = {seq: delta.pack(content(seq)) for seq in range(1, 11)}
    assert [drivers.archives[n].get("h1", range(1, 12)) for n in NAMES] == [deltas, deltas, {}]


def test_the_sum_runs_ahead_until_a_base_is_due(drivers: Drivers) -> None:
    drivers.h2.keep()
    assert drivers.h1.fold(15) is None
    assert [through for through, _ in drivers.stored()] == [0] * 3
    # If a dot of that sum is retracted, and more come than the keeper has
    drivers.retract([4])
    drivers.apply(range(11, 16))
    drivers.h2.keep()
    drivers.apply([16])
    drivers.retract([16], "h3")
    assert drivers.h1.fold(15) == 15
    assert drivers.stored() == [(15, [16])] * 3
    assert drivers.value("h2") == total(range(1, 17), [4])


@pytest.mark.parametrize("has_read", ["the keeper", "both"])
def test_a_dot_is_counted_again_after_it_was_read(drivers: Drivers, has_read: str) -> None:
    drivers.h2.keep()
    if has_read == "both":
        drivers.h1.fold(100)
    drivers.count_again(3, *NAMES)
    with pytest.raises(BaseChanged):
        drivers.fold()
    assert drivers.fold() == 10
    assert drivers.value("h3") == total(range(1, 11), [3]) | delta.unpack(OTHER)
    assert [drivers.archives[n].get("h1", [3]) for n in ("h1", "h2")] == [{3: OTHER}] * 2


@pytest.mark.parametrize("name", NAMES)
def test_a_disputed_dot_stays_outside_of_bases(drivers: Drivers, name: str) -> None:
    drivers.count_again(3, name)
    with pytest.raises(BaseChanged):
        drivers.fold()
    assert drivers.stored() == [(0, list(range(1, 11)))] * 3


def test_replicas_that_went_back_get_the_base_again(drivers: Drivers) -> None:
    drivers.fold()
    for name in ("h2", "h3"):
        drivers.lose(name)
        drivers.apply(range(1, 11), name)
    assert drivers.fold() == 0
    assert drivers.stored() == [(10, [])] * 3


def test_a_host_without_the_archive_repairs_a_retraction(drivers: Drivers) -> None:
    # Given a replica that went back to before a retraction, whose delta no replica has any more
    drivers.fold()
    before, base = drivers.store("h3").base("h1")
    drivers.retract([4])
    drivers.fold()
    drivers.lose("h3")
    drivers.store("h3").rebase("h1", base or b"", *before.base)
    assert drivers.repair("h3") == 1
    assert drivers.value("h3") == total(range(1, 11), [4])
    assert len(drivers.digests()) == 1


def test_a_compressed_job_is_folded_and_archived_twice(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    # Given a job with deltas that are worth compressing
    cluster, expected = make_cluster(compact_after_seconds=0.0), Counter[str]()
    for number in range(6):
        words = [f"word-{number % 4}-{n:020}" for n in range(20_000)]
        (tmp_path / f"{number}.txt").write_text(" ".join(words))
        expected.update(words)
    cluster.start()
    cluster.submit("small", f"{tmp_path}/*.txt", compressed=True, publish=5)
    cluster.wait("small")
    # Expect exact bases, and nothing else, on every replica
    for name in NAMES:
        store = ResultStore(cluster.client(name), "small")
        eventually(lambda s=store: not any(map(s.delta_seqs, NAMES)), f"{name} has only bases")
        view = View(NAMES)
        view.refresh(store)
        assert dict(view.tally.items()) == expected
    # ... and each delta in two archives, which are smaller than one copy
    folders = [node.folder / "jobs" / "small" for node in cluster.nodes]
    found = [Archive(f).get(origin, [1, 2]) for f in folders for origin in NAMES]
    assert [len(deltas) for deltas in found] == [2, 0, 2, 2, 2, 0, 0, 2, 2]
    plain = sum(len(packed) for deltas in found for packed in deltas.values())
    assert sum((f / "archive.sqlite").stat().st_size for f in folders) < plain / 2


@pytest.mark.parametrize("place", [0, 3, 4, 19, 20, 27, 28, -1])
def test_damage_to_a_compressed_delta_is_noticed(place: int) -> None:
    packed = delta.pack({f"word-{n:020}": n for n in range(1, 1000)})
    stored = bytearray(compressed.compress(packed))
    assert len(stored) < len(packed) / 2
    assert compressed.expand(bytes(stored)) == packed
    assert delta.checksum(bytes(stored)) == delta.checksum(packed)
    assert not compressed.is_damaged(bytes(stored))
    stored[place] ^= 1
    assert compressed.is_damaged(bytes(stored))
    assert delta.is_damaged(compressed.expand(bytes(stored)))
