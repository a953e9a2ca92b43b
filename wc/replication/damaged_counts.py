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
from wc.backends.redis.result_store import ResultStore
from wc.counts.compressed import is_damaged
from wc.crdt import bitmap
from wc.crdt.batching import Fetch, batches
from wc.crdt.dot_sets import DotSets

log = logging.getLogger(__name__)


def remove_damaged(store: ResultStore, job: str, origins: Sequence[str]) -> int:
    """Verify a job's counts on one replica and remove any that are corrupt.

    Return the number of splits removed. Raises Unavailable if the replica is down.
    """
    lost = 0
    for origin in origins:
        dots, base = store.base(origin)
        inside = bitmap.difference(bitmap.truncated(dots.retracted, dots.through), dots.excluded)
        deltas = _damaged(store.delta_seqs(origin), partial(store.stored_deltas, origin))
        negatives = _damaged(list(bitmap.members(inside)), partial(store.negatives, origin))
        has_bad_base = base is not None and is_damaged(base)
        if deltas or negatives or has_bad_base:
            lost += _remove(store, job, origin, deltas, negatives, base=has_bad_base)
    return lost


def verified_deltas(
    store: ResultStore, job: str, origin: str, seqs: Sequence[int]
) -> list[bytes | None]:
    """Fetch the stored counts for the given splits and verify their checksums.

    Corrupt counts are deleted, and None is returned in their place.
    """
    deltas = store.stored_deltas(origin, seqs)
    found = zip(seqs, deltas, strict=True)
    if damaged := {seq for seq, packed in found if packed is not None and is_damaged(packed)}:
        _remove(store, job, origin, sorted(damaged))
    return [None if seq in damaged else d for seq, d in zip(seqs, deltas, strict=True)]


def verified_base(store: ResultStore, job: str, origin: str) -> tuple[DotSets, bytes | None]:
    """Fetch a host's compacted counts and verify their checksum.

    Returns a (``DotSets``, counts) pair. Corrupt counts are deleted, and None is returned in their
    place.
    """
    dots, base = store.base(origin)
    if base is not None and is_damaged(base):
        _remove(store, job, origin, base=True)
        return dots, None
    return dots, base


def _remove(
    store: ResultStore,
    job: str,
    origin: str,
    deltas: Sequence[int] = (),
    negatives: Sequence[int] = (),
    *,
    base: bool = False,
) -> int:
    store.discard(origin, deltas, negatives, base=base)
    lost = store.recheck(origin)
    log.error("%s: discarded corrupt counts for %s from %s", job, plural(lost, "split"), origin)
    return lost


def _damaged(seqs: Sequence[int], fetch: Fetch) -> list[int]:
    return [seq for batch in batches(seqs, fetch) for seq, packed in batch if is_damaged(packed)]
