"""Compaction deletes deltas, so it must back off whenever it cannot build a correct base."""

from functools import partial

import pytest

from tests.wc.crdt.counters import (
    HOSTS,
    KEYS,
    ORIGINS,
    before_calling,
    compact_all,
    corrupted,
    deltas,
    values,
)
from wc.counts.delta import MAGIC, VERSION, DeltaError, pack
from wc.crdt import bitmap
from wc.crdt.compaction import BaseChanged, NextBase, compact
from wc.crdt.delta_archive import Archive
from wc.crdt.read_repair import Repairer
from wc.crdt.shared_compaction import SharedCompaction
from wc.errors import Rejected

pytestmark = pytest.mark.cluster


class LocalRound:
    """h1 compacts only its own replica."""

    def __init__(self, counter):
        self.run = partial(compact, counter, "h1", ORIGINS)

    def assert_backs_off(self):
        assert self.run() == 0


class SharedRound:
    """h1 compacts all replicas, after its keeper h2 has archived the deltas."""

    def __init__(self, counter):
        self._origin = SharedCompaction(counter, "h1", HOSTS)
        self._keeper = SharedCompaction(counter, "h2", HOSTS)

    def run(self):
        self._keeper.keep()
        return self._origin.fold()

    def assert_backs_off(self):
        with pytest.raises(BaseChanged):
            self.run()


@pytest.fixture(params=[LocalRound, SharedRound])
def compaction(request, counter):
    return request.param(counter)


@pytest.mark.parametrize("damage", ["lost", "corrupt"])
def test_a_damaged_delta_is_compacted_only_after_repair(counter, clients, compaction, damage):
    if damage == "lost":
        clients["h1"].hdel(KEYS.deltas("h1"), 2)
    else:
        clients["h1"].hset(KEYS.deltas("h1"), 2, corrupted(deltas(2)[2]))

    compaction.assert_backs_off()
    assert values(counter) == [101, 111, 111]

    Repairer(counter, ORIGINS).run()
    assert compaction.run() == 3
    assert values(counter) == [111] * 3


def test_a_lost_base_is_not_replaced_by_the_sum_of_the_later_splits(counter, clients, compaction):
    compaction.run()
    counter.apply("h1", deltas(4))
    clients["h1"].delete(KEYS.base("h1"))

    compaction.assert_backs_off()

    Repairer(counter, ORIGINS).run()
    assert values(counter) == [1111] * 3


def test_compaction_waits_if_a_peers_digest_cannot_be_checked(counter, clients, compaction):
    counter.stores["h3"].apply("h1", deltas(4).items())
    clients["h3"].hdel(KEYS.deltas("h1"), 4)

    compaction.assert_backs_off()

    assert compaction.run() == 3  # h3 no longer lists the split that it lost
    assert values(counter) == [111] * 3


def test_a_delta_in_an_unknown_format_is_not_deleted(counter, compaction):
    unknown = MAGIC + bytes([VERSION + 1]) + bytes(40)
    counter.apply("h1", {4: unknown})

    with pytest.raises(DeltaError):
        compaction.run()

    assert counter.stores["h1"].delta_seqs("h1") == [1, 2, 3, 4]


def test_deltas_are_kept_if_redis_has_no_memory_for_the_base(counter, clients, compaction):
    store = counter.stores["h1"]
    limit_memory = partial(clients["h1"].config_set, "maxmemory")
    with (
        before_calling(store, "rebase", lambda: limit_memory(1)),
        pytest.raises((BaseChanged, Rejected)),
    ):
        compaction.run()

    limit_memory(0)
    assert store.delta_seqs("h1") == [1, 2, 3]
    assert compaction.run() == 3


def test_deltas_are_kept_if_the_archives_directory_is_missing(counter, tmp_path):
    counter.archive = Archive(tmp_path / "deleted")
    with pytest.raises(FileNotFoundError, match="deleted"):
        compact(counter, "h1", ORIGINS)
    assert counter.stores["h1"].delta_seqs("h1") == [1, 2, 3]


def test_each_round_compacts_exactly_the_new_splits(counter, compaction):
    assert compaction.run() == 3
    for seq in (4, 5):
        counter.apply("h1", deltas(seq))
        assert compaction.run() == 1

    assert values(counter) == [11111] * 3
    assert counter.archive.get("h1", range(1, 6)) == deltas(1, 2, 3, 4, 5)


def test_an_unchanged_base_is_not_read_again(counter, compaction, monkeypatch):
    compaction.run()
    monkeypatch.setattr(counter.stores["h1"], "base", lambda _: pytest.fail("The base was read"))
    assert compaction.run() == 0


def test_a_split_is_not_compacted_if_it_changes_after_the_digests_were_compared(counter):
    store = counter.stores["h1"]

    def recount_differently():
        store.unapply("h1", [2])
        store.apply("h1", [(2, pack({"other": 1}))])

    with before_calling(store, "base", recount_differently):
        assert compact(counter, "h1", ORIGINS) == 0

    assert Repairer(counter, ORIGINS).run().disputed == ["h1/2"]


@pytest.mark.parametrize(("through", "excluded"), [(2, [1]), (3, [])])
def test_a_base_never_loses_a_split_or_a_retraction(counter, through, excluded):
    counter.retract("h1", [1])
    compact_all(counter)
    base = NextBase(counter.stores["h1"], "h1", counter.archive)
    with pytest.raises(BaseChanged):
        base.advance(through, bitmap.from_members(excluded))


def test_a_gap_is_not_filled_while_an_unreachable_replica_may_have_the_split(
    counter, counter_reaching
):
    counter.retract("h1", [4])
    counter.stores["h3"].apply("h1", deltas(4).items())

    assert compact(counter_reaching("h1", "h2"), "h1", ORIGINS, fills_gaps=True) is None

    assert counter.stores["h1"].delta_seqs("h1") == [1, 2, 3]
