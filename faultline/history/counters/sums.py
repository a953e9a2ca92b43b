"""Work out how much a counter's unanswered increments can have changed it."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

#: Subset sum is NP-complete, so give up after processing this many gaps between possible sums.
MAX_GAPS = 500_000


class Sums:
    """The sums of all subsets of some integers, for use with the `in` operator.

    If there are too many to list, ``is_exact`` is False, and some impossible sums between ``low``
    and ``high`` are included. A possible sum is never left out.
    """

    def __init__(self, amounts: Sequence[int]) -> None:
        self.low = sum(amount for amount in amounts if amount < 0)
        self.high = sum(amount for amount in amounts if amount > 0)
        self._unit = math.gcd(*amounts) or 1
        # Counting up from `low`, leaving out -3 has the same effect as including +3.
        ranges = _ranges(abs(amount) // self._unit for amount in amounts)
        self.is_exact = bool(ranges)
        self._ranges = ranges or [(0, (self.high - self.low) // self._unit)]

    def __contains__(self, total: int) -> bool:
        units, remainder = divmod(total - self.low, self._unit)
        first, last = self._ranges[bisect_right(self._ranges, (units, math.inf)) - 1]
        return not remainder and first <= units <= last


def _ranges(sizes: Iterable[int]) -> list[tuple[int, int]]:
    """Return the subset sums as sorted, inclusive ranges, or [] if there are too many."""
    ranges, gaps = [(0, 0)], 0
    for size in sorted(_batches(sizes)):  # starting with the smallest leaves the fewest gaps
        gaps += len(ranges) - 1
        if gaps > MAX_GAPS:
            return []
        both = sorted(ranges + [(first + size, last + size) for first, last in ranges])
        ranges = both[:1]
        for first, last in both:
            if first > ranges[-1][1] + 1:
                ranges.append((first, last))
            elif last > ranges[-1][1]:
                ranges[-1] = ranges[-1][0], last
    return ranges


def _batches(sizes: Iterable[int]) -> Iterator[int]:
    """Combine equal sizes without changing the possible sums: ten 1s become 1, 2, 4 and 3."""
    for size, count in Counter(sizes).items():
        used = 0
        while batch := min(used + 1, count - used):
            yield batch * size
            used += batch
