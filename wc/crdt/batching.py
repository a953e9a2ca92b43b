"""Keep calls to Redis small, so that they use little memory and do not block other clients."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

T = TypeVar("T")

#: Maximum size of a value in bytes (`proto-max-bulk-len`). Redis disconnects clients that exceed
#: it, which looks like a server failure, so callers must check the size first.
LARGEST_VALUE = 512 << 20
#: The target size of a batch in bytes.
BATCH_BYTES = 8 << 20
#: The maximum number of deltas per batch.
BATCH_DOTS = 256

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
    position = 0
    bytes_per_split = BATCH_BYTES  # a cautious guess, until some splits have been fetched

    while position < len(seqs):
        target_bytes = min(BATCH_BYTES, allowed())
        if target_bytes <= 0:
            return

        splits_that_fit = max(1, target_bytes // bytes_per_split)
        end = position + min(splits_that_fit, BATCH_DOTS)
        batch = _fetch_existing(list(seqs[position:end]), fetch)
        position = end

        if batch:
            batch_bytes = sum(len(delta) for _, delta in batch)
            bytes_per_split = max(1, batch_bytes // len(batch))
            yield batch


def _fetch_existing(seqs: list[int], fetch: Fetch) -> list[tuple[int, bytes]]:
    deltas = fetch(seqs)
    return [(seq, delta) for seq, delta in zip(seqs, deltas, strict=True) if delta is not None]
