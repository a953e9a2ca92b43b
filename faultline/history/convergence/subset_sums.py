"""Decide which totals a counter could show, given the amounts that may have been added to it."""

from __future__ import annotations

import copy
import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

#: Subset sum is NP-complete, so give up after processing this many gaps between possible sums.
MAX_GAPS = 1_000_000
#: Sorted ranges of integers that do not touch. Both ends of a range are included.
Ranges = list[tuple[int, int]]


class TooManySumsError(Exception):
    """Raised if there are too many possibilities to answer a question about sums."""


class SubsetSums:
    """The sums of all subsets of some amounts, for use with the `in` operator.

    ``low`` is the sum of the negative amounts, and ``high`` of the positive ones. Any amount that
    is added later must be a multiple of ``unit``.

    Counting up from ``low``, leaving out -3 has the same effect as including +3. So only the sizes
    of the amounts matter, and the sums lie symmetrically between the two ends. We store the
    possible distances from an end, and process new amounts only when a question requires it.
    """

    def __init__(self, amounts: Sequence[int] = (), unit: int = 0) -> None:
        self.low = sum(amount for amount in amounts if amount < 0)
        self.high = sum(amounts) - self.low
        self._unit = math.gcd(unit, *amounts) or 1
        self._distances: Ranges = [(0, 0)]
        self._pending = list(amounts)
        self._gaps = 0

    def add(self, amount: int) -> None:
        if amount < 0:
            self.low += amount
        else:
            self.high += amount
        self._pending.append(amount)

    def with_amount(self, amount: int) -> SubsetSums:
        """Return a copy that has one more amount."""
        self._include_pending()
        extended = copy.copy(self)
        extended._pending = []
        extended.add(amount)
        return extended

    def __contains__(self, total: int) -> bool:
        if not self.low <= total <= self.high or total % self._unit:
            return False
        if total in (0, self.low + self.high):  # none of the amounts, or all of them
            return True
        distance = min(total - self.low, self.high - total) // self._unit
        is_before_first_gap = distance <= self._distances[0][1]
        return is_before_first_gap or self._has_distance_between(distance, distance)

    def has_sum_between(self, lowest: int, highest: int) -> bool:
        if highest < self.low or lowest > self.high:
            return False
        nearest = -((self.low - lowest) // self._unit)  # rounded up
        farthest = (highest - self.low) // self._unit
        return nearest <= farthest and self._has_distance_between(nearest, farthest)

    def _has_distance_between(self, nearest: int, farthest: int) -> bool:
        if _overlaps(self._distances, nearest, farthest):
            return True
        self._include_pending()
        return _overlaps(self._distances, nearest, farthest)

    def _include_pending(self) -> None:
        """Extend the possible distances with the amounts that have not been processed yet."""
        if self._gaps > MAX_GAPS:  # an earlier call gave up halfway
            raise TooManySumsError

        sizes = (abs(amount) // self._unit for amount in self._pending)
        for size in sorted(_batches(sizes)):  # small sizes leave the fewest gaps
            self._gaps += len(self._distances) - 1
            if self._gaps > MAX_GAPS:
                raise TooManySumsError
            # Each distance so far is possible both without this size and with it.
            shifted = [(first + size, last + size) for first, last in self._distances]
            self._distances = _merged(self._distances + shifted)
        self._pending = []


class _Decision(NamedTuple):
    """Whether to include an amount. It and the later amounts must add up to ``needed``."""

    position: int
    is_included: bool
    needed: int


def subsets_with_sum(amounts: Sequence[int], total: int) -> Iterator[list[bool]]:
    """Yield each subset of the amounts that has a given sum, as a flag for each amount.

    Subsets that include the earlier amounts come first.
    """
    # sums_of_last[n] has the sums that the last n amounts can make, so there are no dead ends.
    sums_of_last = [SubsetSums(unit=math.gcd(*amounts))]
    for amount in reversed(amounts):
        sums_of_last.append(sums_of_last[-1].with_amount(amount))

    flags = [False] * len(amounts)
    # The stack's last entry is tried first, so including an amount comes before leaving it out.
    stack = [_Decision(0, False, total), _Decision(0, True, total)]
    while stack:
        position, is_included, needed = stack.pop()
        flags[position] = is_included
        still_needed = needed - amounts[position] if is_included else needed
        amounts_left = len(amounts) - position - 1
        if still_needed not in sums_of_last[amounts_left]:
            continue

        if amounts_left:
            stack.append(_Decision(position + 1, False, still_needed))
            stack.append(_Decision(position + 1, True, still_needed))
        else:
            yield flags.copy()


def _overlaps(ranges: Ranges, lowest: int, highest: int) -> bool:
    started = bisect_right(ranges, (highest, math.inf))
    return started > 0 and ranges[started - 1][1] >= lowest


def _merged(ranges: Ranges) -> Ranges:
    """Sort ranges, and join those that overlap or touch."""
    ranges = sorted(ranges)
    merged = ranges[:1]
    for first, last in ranges[1:]:
        previous_first, previous_last = merged[-1]
        if first > previous_last + 1:
            merged.append((first, last))
        elif last > previous_last:
            merged[-1] = (previous_first, last)
    return merged


def _batches(sizes: Iterable[int]) -> Iterator[int]:
    """Combine equal sizes without changing the possible sums: ten 1s become 1, 2, 4 and 3."""
    for size, count in Counter(sizes).items():
        used = 0
        while batch := min(used + 1, count - used):
            yield batch * size
            used += batch
