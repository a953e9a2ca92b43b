"""An in-memory reference model of the delta-state PN-counter map, with one actor per split.

P maps each applied dot (origin, seq) to that split's word counts, and N is the set of retracted
dots. A dot's counts never change, so N can refer to the counts in P instead of storing them. A
word's value is its total over all dots that are in P but not in N. Because N holds no negative
counts, a retraction can arrive before its split.

Both sets are grow-only and merge by union, so the states form a join-semilattice. Merging is
commutative, associative and idempotent, and never removes a dot.

For the PN-counter, see Shapiro, Preguiça, Baquero and Zawirski, A comprehensive study of Convergent
and Commutative Replicated Data Types, INRIA RR-7506, 2011. For delta states, see Almeida, Shoker
and Baquero, Delta State Replicated Data Types, 2018.

The functions in wc/backends/lua/ implement this model in Redis. Property-based and stateful tests
check that the two agree.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple


class Dot(NamedTuple):
    """The unique ID of a split."""

    origin: str
    seq: int


class Conflict(ValueError):
    """Two states have different counts for the same split, so the input must have differed."""


@dataclass(frozen=True)
class PNCounter:
    """The state of a PN-counter, or an update (delta) to merge into it.

    ``positive`` holds the applied splits (P), and ``negative`` holds the retracted splits (N).
    """

    positive: Mapping[Dot, Mapping[str, int]] = field(default_factory=dict)
    negative: frozenset[Dot] = frozenset()

    def merge(self, other: PNCounter) -> PNCounter:
        """Return the union (least upper bound) of two states. Raises Conflict if they disagree."""
        for dot in self.positive.keys() & other.positive.keys():
            if self.positive[dot] != other.positive[dot]:
                raise Conflict(f"The two states have different counts for {dot.origin}/{dot.seq}.")
        return PNCounter({**self.positive, **other.positive}, self.negative | other.negative)

    def __le__(self, other: PNCounter) -> bool:
        """Return True if ``other`` contains every split and retraction in this state."""
        return self.positive.keys() <= other.positive.keys() and self.negative <= other.negative

    def value(self) -> dict[str, int]:
        """Return the count for each word.

        Counts are never negative, because retracting a split only cancels what that split added.
        """
        total: Counter[str] = Counter()
        for dot, counts in self.positive.items():
            if dot not in self.negative:
                total.update(counts)
        return dict(total)


def apply(dot: Dot, counts: Mapping[str, int]) -> PNCounter:
    """Return the delta that applies a split's counts."""
    return PNCounter({dot: dict(counts)})


def retract(dot: Dot) -> PNCounter:
    """Return the delta that retracts a split.

    It is safe to merge this delta before the split's counts have arrived.
    """
    return PNCounter({}, frozenset([dot]))
