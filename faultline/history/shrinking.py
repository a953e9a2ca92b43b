"""Minimize a failing input with delta debugging."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")


def shrink(items: Sequence[T], fails: Callable[[Sequence[T]], bool]) -> Sequence[T]:
    """Return a minimal subset of ``items`` for which ``fails`` returns True.

    Removing any single item from the subset makes the failure go away. The full list must fail to
    begin with. This is the ddmin algorithm from Zeller and Hildebrandt, Simplifying and Isolating
    Failure-Inducing Input, 2002.
    """
    parts = 2
    while items:
        size = -(-len(items) // parts)
        for start in range(0, len(items), size):
            rest = [*items[:start], *items[start + size :]]
            if fails(rest):
                items, parts = rest, max(2, parts - 1)
                break
        else:
            if size == 1:
                break
            parts = min(len(items), 2 * parts)
    return items
