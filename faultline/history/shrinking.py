"""Minimize a failing input with delta debugging."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence


def shrink[T](items: Sequence[T], fails: Callable[[Sequence[T]], bool]) -> Sequence[T]:
    """Return a minimal subset of ``items`` for which ``fails`` returns True.

    Removing any single item from the subset makes the failure go away. The full list must fail to
    begin with. This is the ddmin algorithm from Zeller and Hildebrandt, Simplifying and Isolating
    Failure-Inducing Input, 2002.
    """
    return shrink_in_batches(items, lambda candidates: next(filter(fails, candidates), None))


def shrink_in_batches[T](
    items: Sequence[T], any_failing: Callable[[Iterator[Sequence[T]]], Sequence[T] | None]
) -> Sequence[T]:
    """Like `shrink`, with a function that may try the subsets at once, and returns one of them."""
    chunks = 2
    while items:
        chunk_size = math.ceil(len(items) / chunks)
        smaller = any_failing(_without_each_chunk(items, chunk_size))
        if smaller is not None:  # go on with the chunks that are left
            items = smaller
            chunks = max(2, chunks - 1)
        elif chunk_size > 1:  # every chunk is needed, so try smaller ones
            chunks = min(len(items), 2 * chunks)
        else:
            break
    return items


def _without_each_chunk[T](items: Sequence[T], chunk_size: int) -> Iterator[list[T]]:
    for start in range(0, len(items), chunk_size):
        yield [*items[:start], *items[start + chunk_size :]]
