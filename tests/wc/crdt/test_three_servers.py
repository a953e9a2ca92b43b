"""The counter on its own, with three plain Redis servers and no cluster."""

import pytest

from tests.wc.crdt.counters import HOSTS, values
from wc.counts.delta import pack
from wc.crdt.compaction import compact
from wc.crdt.read_repair import Repairer

pytestmark = [pytest.mark.cluster, pytest.mark.main]


@pytest.mark.parametrize("is_compacted", [False, True])
def test_both_sides_of_a_partition_agree_after_repair(counter_reaching, is_compacted):
    whole = counter_reaching(*HOSTS)
    whole.apply("h1", {1: pack({"the": 2})})
    if is_compacted:
        assert [compact(whole, host, HOSTS) for host in HOSTS] == [1, 1, 1]

    left, right = counter_reaching("h1", "h2"), counter_reaching("h3")
    assert left.apply("h2", {1: pack({"the": 1})}) == {"h1", "h2"}
    assert right.apply("h2", {1: pack({"the": 1})}) == {"h3"}
    right.apply("h3", {1: pack({"the": 4})})
    left.retract("h1", [1])
    assert values(whole) == [1, 1, 7]
    assert compact(left, "h1", HOSTS) is None  # h3 may still need the deltas

    assert Repairer(whole, HOSTS).run().copied == 3
    whole.apply("h1", {1: pack({"the": 2})})  # a late duplicate cannot undo the retraction
    assert values(whole) == [5, 5, 5]
    assert len({store.status(HOSTS).digest for store in whole.stores.values()}) == 1
    assert Repairer(whole, HOSTS).run().missing == 0
