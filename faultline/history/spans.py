"""Spans of time. In a list, spans are always sorted and never overlap, although they may touch."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from faultline.history.operation import by_begin, by_end


class Span(NamedTuple):
    """The time between two moments. Either of them can be infinite."""

    began: float
    ended: float

    @property
    def seconds(self) -> float:
        return self.ended - self.began

    @property
    def middle(self) -> float:
        return (self.began + self.ended) / 2

    def clipped_to(self, other: Span) -> Span:
        return Span(max(self.began, other.began), min(self.ended, other.ended))


def overlapping(spans: Sequence[Span], other: Span) -> Sequence[Span]:
    """Return the spans that have some time in common with ``other``."""
    first = bisect_right(spans, other.began, key=by_end)
    after_last = bisect_left(spans, other.ended, key=by_begin)
    return spans[first:after_last]


def intersection(spans: Sequence[Span], others: Sequence[Span]) -> list[Span]:
    """Return the time that is in both lists."""
    return [span.clipped_to(other) for other in others for span in overlapping(spans, other)]


def everything_but(excluded: Iterable[Span]) -> list[Span]:
    """Return the time before, between and after the ``excluded`` spans, which may overlap."""
    remaining = []
    excluded_until = -math.inf
    for span in sorted(excluded):
        if excluded_until < span.began:
            remaining.append(Span(excluded_until, span.began))
        excluded_until = max(excluded_until, span.ended)

    if excluded_until < math.inf:
        remaining.append(Span(excluded_until, math.inf))
    return remaining
