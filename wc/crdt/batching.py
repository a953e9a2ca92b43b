"""Keep calls to Redis small, so that they use little memory and do not block other clients."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

T = TypeVar("T")

#: Maximum size of a value in bytes (`proto-max-bulk-len`). Redis disconnects clients that exceed
#: it, which looks like a server failure, so callers must check the size first.
LARGEST_VALUE = 512 << 20
#: Target batch size in bytes, and the maximum number of deltas per batch.
BATCH_BYTES, BATCH_DOTS = 8 << 20, 256

Fetch = Callable[[list[int]], Sequence[bytes | None]]


def slices(values: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Yield the values in slices of up to ``size``."""
    for start in range(0, len(values), size):
        yield values[start : start + size]


def batches(
    seqs: Sequence[int], fetch: Fetch, allowed: Callable[[], int] = lambda: BATCH_BYTES
) -> Iterator[list[tuple[int, bytes]]]:
    """Fetch the given splits in order, and yield batches of (seq, packed counts) pairs.

    The first batch contains a single split. For later batches, the target size is BATCH_BYTES or
    ``allowed()`` bytes, whichever is smaller. The number of splits that will fit is estimated from
    the previous batch. Iteration stops when ``allowed()`` returns 0. Missing splits are skipped.
    """
    position, mean = 0, BATCH_BYTES
    while position < len(seqs) and (maximum := min(BATCH_BYTES, allowed())) > 0:
        size = max(1, min(BATCH_DOTS, maximum // mean))
        part = list(seqs[position : position + size])
        batch = [(seq, d) for seq, d in zip(part, fetch(part), strict=True) if d is not None]
        position += len(part)
        if batch:
            mean = max(1, sum(len(delta) for _, delta in batch) // len(batch))
            yield batch
