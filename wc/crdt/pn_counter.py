"""The counter as a small in-memory model. See the package's docstring for the theory.

The functions in lua/ implement the same merge in Redis, and random tests check that the two agree.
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
