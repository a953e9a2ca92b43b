"""Pure functions that build partition topologies as sets of directed cuts.

A cut (a, b) drops only the packets that a sends to b, so fully disconnecting two hosts takes two
cuts. Each topology function takes the host names in inventory order and returns a set of cuts.
Three hosts have 6 directed pairs, which gives 63 non-empty sets of cuts, or 15 up to symmetry.

A link (a, b) connects the workers on a to the Redis on b, which may be the same host. Three hosts
have 9 links, which gives 511 non-empty sets of links, or 103 up to symmetry.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations, permutations, product
from random import Random

Cut = tuple[str, str]
Cuts = frozenset[Cut]


def pairs(hosts: Iterable[str]) -> list[Cut]:
    """Return all ordered pairs of different hosts, in a fixed order."""
    return list(permutations(hosts, 2))


def links(hosts: Iterable[str]) -> list[Cut]:
    """Return all (worker host, Redis host) pairs, in a fixed order."""
    names = list(hosts)
    return list(product(names, names))


def isolate(hosts: Sequence[str], alone: Iterable[str]) -> Cuts:
    """Isolate each host in `alone` from all other hosts."""
    isolated = set(alone)
    return frozenset(pair for pair in pairs(hosts) if isolated.intersection(pair))


def groups(hosts: Sequence[str], members: Iterable[Iterable[str]]) -> Cuts:
    """Disconnect the groups from each other. A host in two groups is a bridge between them."""
    connected_pairs = {pair for group in members for pair in pairs(group)}
    return frozenset(pair for pair in pairs(hosts) if pair not in connected_pairs)


def both_ways(cuts: Cuts) -> Cuts:
    """Add the opposite direction of each cut."""
    return cuts | {(receiver, sender) for sender, receiver in cuts}


def ring(hosts: Sequence[str]) -> Cuts:
    """Build Jepsen's "majorities ring", in which every host sees a different majority.

    Each host stays connected to its nearest neighbors in the ring. If it needs one more peer for a
    majority, it also stays connected to the opposite host, forming a Harary graph. All links are
    bidirectional, as TCP requires.

    At least three hosts are needed. With exactly three, the second host is a bridge between the
    other two.
    """
    host_count = len(hosts)
    peers_for_majority = host_count // 2
    neighbors_per_side = peers_for_majority // 2
    needs_one_more_peer = 2 * neighbors_per_side < peers_for_majority

    kept_links = []
    for position, host in enumerate(hosts):
        for distance in range(1, neighbors_per_side + 1):
            neighbor = hosts[(position + distance) % host_count]
            kept_links.append((host, neighbor))

    if needs_one_more_peer:
        # A link serves both of its ends, so going halfway around the ring covers every host.
        halfway = host_count // 2
        for position in range(halfway + 1):
            opposite = hosts[(position + halfway) % host_count]
            kept_links.append((hosts[position], opposite))

    return groups(hosts, kept_links)


def at_random(hosts: Sequence[str], seed: int) -> Cuts:
    """Choose a non-empty set of (sender, receiver) pairs to block, uniformly at random.

    The same seed always gives the same set.
    """
    possible = pairs(hosts)
    # Each bit of the mask decides whether one of the pairs is blocked.
    mask = Random(seed).randrange(1, 2 ** len(possible))  # noqa: S311 - must be reproducible
    return frozenset(cut for bit, cut in enumerate(possible) if mask & (1 << bit))


def every_set(possible: Sequence[Cut]) -> Iterator[Cuts]:
    """Yield all non-empty subsets of the host pairs in `possible`, smallest first."""
    for size in range(1, len(possible) + 1):
        yield from map(frozenset, combinations(possible, size))


def classes(possible: Sequence[Cut], hosts: Sequence[str]) -> list[Cuts]:
    """Return the non-empty subsets of `possible`, without symmetric duplicates.

    Two subsets are duplicates if renaming the hosts turns one into the other.
    """
    return [cuts for cuts in every_set(possible) if cuts == representative(cuts, hosts)]


def representative(cuts: Cuts, hosts: Sequence[str]) -> Cuts:
    """Return the canonical form of a partition, which stays the same if hosts are swapped."""
    equivalent_forms = []
    for permuted_hosts in permutations(hosts):
        new_name = dict(zip(hosts, permuted_hosts, strict=True))
        renamed_cuts = [(new_name[sender], new_name[receiver]) for sender, receiver in cuts]
        equivalent_forms.append(sorted(renamed_cuts))
    return frozenset(min(equivalent_forms))
