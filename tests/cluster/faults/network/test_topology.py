"""Working out which links to cut for each partition shape. These tests need no network."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from faultline.cluster.faults.network import topology

THREE = ("h1", "h2", "h3")
FIVE = ("a", "b", "c", "d", "e")


def connected(cuts: topology.Cuts, a: str, b: str) -> bool:
    """Return True if packets can flow in both directions between two hosts."""
    return (a, b) not in cuts and (b, a) not in cuts


def cuts(text: str) -> topology.Cuts:
    """Parse directed links that are written like "h1>h2 h2>h1"."""
    return frozenset((a, b) for a, b in (word.split(">") for word in text.split()))


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (topology.isolate(THREE, ["h2"]), "h1>h2 h2>h1 h2>h3 h3>h2"),
        (topology.isolate(THREE[:1], ["h1"]), ""),
        (topology.groups(THREE, [["h1"], ["h2", "h3"]]), "h1>h2 h2>h1 h1>h3 h3>h1"),
        (topology.groups(THREE, [["h1", "h2"], ["h2", "h3"]]), "h1>h3 h3>h1"),
        (topology.groups(THREE, [THREE]), ""),
        (topology.ring(THREE), "h1>h3 h3>h1"),
        (topology.ring(FIVE), "a>c a>d b>d b>e c>a c>e d>a d>b e>b e>c"),
    ],
)
def test_each_shape_cuts_the_expected_links(found: topology.Cuts, expected: str) -> None:
    assert found == cuts(expected)


names = st.integers(1, 7).map(lambda count: [f"h{n}" for n in range(1, count + 1)])


@given(names, st.data())
def test_hosts_are_connected_only_within_their_group(hosts: list[str], data: st.DataObject) -> None:
    colours = [data.draw(st.integers(0, 2)) for _ in hosts]
    colour = dict(zip(hosts, colours, strict=True))
    cut = topology.groups(hosts, [[h for h in hosts if colour[h] == c] for c in range(3)])
    assert cut == {(b, a) for a, b in cut}
    for a, b in topology.pairs(hosts):
        assert connected(cut, a, b) == (colour[a] == colour[b])


@pytest.mark.parametrize("count", range(3, 13))
def test_each_host_in_a_ring_reaches_a_different_majority(count: int) -> None:
    hosts = [f"h{n}" for n in range(count)]
    cut = topology.ring(hosts)
    reached = {frozenset(a for a in hosts if connected(cut, a, b)) for b in hosts}
    assert sorted(map(len, reached))[:-1] == [count // 2 + 1] * (count - 1)
    assert len(reached) == count


@given(names.filter(lambda hosts: len(hosts) > 1), st.integers(0, 2**32 - 1))
def test_a_seed_reproduces_a_random_partition(hosts: list[str], seed: int) -> None:
    found = topology.at_random(hosts, seed)
    assert found == topology.at_random(hosts, seed)
    assert set() < found <= set(topology.pairs(hosts))


def test_every_possible_partition_can_be_chosen_at_random() -> None:
    assert {topology.at_random(THREE, seed) for seed in range(2000)} == set(
        topology.every_set(topology.pairs(THREE))
    )


def test_the_equivalence_classes_cover_every_set_of_links() -> None:
    """A class stands for all the sets of links that differ only in the names of the hosts."""
    sizes = []
    for possible in (topology.pairs(THREE), topology.links(THREE)):
        classes, sets = topology.classes(possible, THREE), list(topology.every_set(possible))
        names = [dict(zip(THREE, order, strict=True)) for order in permutations(THREE)]
        renamed = {frozenset((n[a], n[b]) for a, b in one) for n in names for one in classes}
        assert renamed == set(sets)
        assert len(renamed) == len(sets)
        sizes.append((len(classes), len(sets)))
    assert sizes == [(15, 63), (103, 511)]
