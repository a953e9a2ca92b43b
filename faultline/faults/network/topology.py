"""Partition topologies, as sets of directed cuts. Pure.

A cut (a, b) drops what a sends to b, and nothing else; a link that is down is two cuts. Shapes are
functions from host names, in the inventory's order, to cuts. Three hosts have 6 directed pairs, so
63 non-empty sets of cuts, in 15 classes up to renaming hosts.

A link (a, b) connects the workers of a with the Redis of b; a may be b. Three hosts have 9 links,
so 511 non-empty sets of them, in 103 classes.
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
    """Return all links, (host of the workers, host of the Redis), in a fixed order."""
    names = list(hosts)
    return list(product(names, names))


def isolate(hosts: Sequence[str], alone: Iterable[str]) -> Cuts:
    """Cut each of `alone` off from all other hosts."""
    isolated = set(alone)
    return frozenset((a, b) for a, b in pairs(hosts) if a in isolated or b in isolated)


def groups(hosts: Sequence[str], members: Iterable[Iterable[str]]) -> Cuts:
    """Cut all links between groups. A host in two groups is a bridge between them."""
    sets = [set(group) for group in members]
    return frozenset(
        (a, b) for a, b in pairs(hosts) if not any(a in group and b in group for group in sets)
    )


def ring(hosts: Sequence[str]) -> Cuts:
    """Connect each of three or more hosts with a different majority: Jepsen's majorities ring.

    A host keeps its nearest in a ring, and one opposite if these are too few (a Harary graph). All
    links work both ways, as connections need. Of three hosts, the second is a bridge.
    """
    count, half = len(hosts), len(hosts) // 2
    kept = [(index, index + step) for index in range(count) for step in range(1, half // 2 + 1)]
    kept += [(index, index + half) for index in range(half + 1) if half % 2]
    return groups(hosts, [(hosts[a], hosts[b % count]) for a, b in kept])


def at_random(hosts: Sequence[str], seed: int) -> Cuts:
    """Return a random non-empty set of cuts, chosen uniformly. The same seed gives the same set."""
    possible = pairs(hosts)
    mask = Random(seed).randrange(1, 1 << len(possible))  # noqa: S311 - to be repeated
    return frozenset(cut for bit, cut in enumerate(possible) if mask >> bit & 1)


def every_set(possible: Sequence[Cut]) -> Iterator[Cuts]:
    """Yield all non-empty sets of these cuts or links, small ones first."""
    for size in range(1, len(possible) + 1):
        yield from map(frozenset, combinations(possible, size))


def classes(possible: Sequence[Cut], hosts: Sequence[str]) -> list[Cuts]:
    """Return a set of each class, up to renaming hosts, of such sets."""
    return [cuts for cuts in every_set(possible) if cuts == representative(cuts, hosts)]


def representative(cuts: Cuts, hosts: Sequence[str]) -> Cuts:
    """Return the same set for all sets that are equal up to renaming hosts."""
    renamings = (dict(zip(hosts, names, strict=True)) for names in permutations(hosts))
    renamed = (sorted((name[a], name[b]) for a, b in cuts) for name in renamings)
    return frozenset(min(renamed))


def connected(cuts: Cuts, a: str, b: str) -> bool:
    """Return True if a connection is possible, which needs packets in both directions."""
    return (a, b) not in cuts and (b, a) not in cuts
