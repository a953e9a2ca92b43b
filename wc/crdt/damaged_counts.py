"""Verify the checksums of a replica's counts, and remove any corrupt counts.

The affected splits then show up as missing, so they are either copied from another replica or
recounted. Counts stored in a different format version are not removed, because they could only be
rebuilt from the original input.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial

from faultline_common.wording import plural
from wc.counts.compressed import is_damaged
from wc.crdt.batching import Fetch, batches
from wc.crdt.dot_sets import DotSets
from wc.crdt.replicated_counter import Source
from wc.crdt.store import CounterStore

log = logging.getLogger(__name__)


def remove_damaged(store: CounterStore, origins: Sequence[str]) -> int:
    """Verify a job's counts on one replica and remove the dots with corrupt or lost counts.

    Return the number of splits removed. Raises Unavailable if the replica is down.
    """
    return sum(_remove_damaged_from(store, origin) for origin in origins)


def _remove_damaged_from(store: CounterStore, origin: str) -> int:
    dots, base = store.base(origin)
    negative_seqs = dots.retracted_in(dots.through, dots.excluded)

    bad_deltas = _damaged(store.delta_seqs(origin), partial(store.stored_deltas, origin))
    bad_negatives = _damaged(negative_seqs, partial(store.negatives, origin))
    has_bad_base = base is not None and is_damaged(base)

    if bad_deltas or bad_negatives or has_bad_base:
        return _discard(store, origin, bad_deltas, bad_negatives, base=has_bad_base)
    return store.recheck(origin)


def verified_deltas(store: Source, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
    """Fetch deltas. A corrupt delta is deleted, and None is returned in its place."""
    deltas = store.stored_deltas(origin, seqs)

    damaged = []
    for index, packed in enumerate(deltas):
        if packed is not None and is_damaged(packed):
            damaged.append(seqs[index])
            deltas[index] = None

    if damaged:
        _discard(store, origin, sorted(damaged))
    return deltas


def verified_base(store: Source, origin: str) -> tuple[DotSets, bytes | None]:
    """Fetch an origin's dots and base. A corrupt base is deleted, and returned as None."""
    dots, base = store.base(origin)
    if base is not None and is_damaged(base):
        _discard(store, origin, base=True)
        return dots, None
    return dots, base


def _discard(
    store: Source,
    origin: str,
    deltas: Sequence[int] = (),
    negatives: Sequence[int] = (),
    *,
    base: bool = False,
) -> int:
    """Remove corrupt counts and their dots, and return the number of dots."""
    lost = store.discard(origin, deltas, negatives, base=base)
    splits = plural(lost, "split")
    log.error("%s: discarded corrupt counts for %s from %s", store.job, splits, origin)
    return lost


def _damaged(seqs: Sequence[int], fetch: Fetch) -> list[int]:
    """Return the splits in ``seqs`` whose counts fail their checksum."""
    damaged = []
    for batch in batches(seqs, fetch):
        damaged += [seq for seq, packed in batch if is_damaged(packed)]
    return damaged
