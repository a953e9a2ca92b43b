"""Fetching many deltas with bounded memory: the last batch determines the next one's size."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

#: Approximate bytes of a batch, and its maximum number of deltas.
BATCH_BYTES, BATCH_DOTS = 8 << 20, 256

Fetch = Callable[[list[int]], Sequence[bytes | None]]


def batches(
    seqs: Sequence[int], fetch: Fetch, allowed: Callable[[], int] = lambda: BATCH_BYTES
) -> Iterator[list[tuple[int, bytes]]]:
    """Yield the deltas that ``fetch`` returns for ``seqs``, in order, in batches of (seq, delta).

    The first batch is one delta. Each next one would have BATCH_BYTES, or fewer if ``allowed()``
    returns fewer, if its deltas were as large as those of the last batch. Ends when ``allowed()``
    returns 0. Dots without a delta are left out.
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
