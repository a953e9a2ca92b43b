"""Find disputed splits, whose counts differ between replicas.

A split should always produce the same counts, so a dispute means that workers disagree or that the
counts were corrupted in transit. Mismatched digests reveal a dispute, and per-split checksums
identify the splits involved. There is no way to tell which counts are right, so the driver that
owns the splits discards every copy and has them recounted (wc/driver/job_loop.py).

Compacted splits cannot be removed individually, so if one is disputed, the whole job must be rerun.
Digests can also differ simply because a replica lost the Redis key that stores its digest.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.crdt.dot_sets import DotSets


class Dispute(NamedTuple):
    """A disagreement between replicas about the counts of one host's splits.

    ``dots`` lists the disputed splits in ascending order, excluding compacted splits.

    ``unexplained`` is True if the replicas hold the same splits and their digests differ, but no
    disputed split was found. In that case, either a digest is wrong or the disputed split has
    already been compacted.
    """

    dots: list[int]
    unexplained: bool


def find_dispute(
    replicas: ReplicaSet, job: str, origin: str, dots: Mapping[str, DotSets]
) -> Dispute:
    """Find splits whose counts differ between replicas, ignoring unreachable replicas.

    ``dots`` describes the splits on each replica, keyed by replica name. Only those replicas are
    compared.
    """
    among = [replicas.by_name[name] for name in dots]
    statuses = replicas.ask_all(lambda r: r.job(job).status([origin]), among).values()
    if len({s.digest for s in statuses}) < 2 or any(s.lost for s in statuses):
        return Dispute([], unexplained=False)
    folded = max(sets.through for sets in dots.values())
    common = bitmap.intersection([sets.applied for sets in dots.values()])
    seqs = [seq for seq in bitmap.members(common) if seq > folded]
    answers = replicas.ask_all(lambda r: r.job(job).checksums(origin, seqs), among).values()
    disputed = [
        seq
        for seq, *sums in zip(seqs, *answers, strict=True)
        if len({checksum for checksum in sums if checksum}) > 1
    ]
    if disputed:
        return Dispute(disputed, unexplained=False)
    # The digests could also differ because of a concurrent commit or retraction.
    now = replicas.ask_all(lambda r: r.job(job).dot_sets(origin), among)
    return Dispute([], unexplained=len(_contents([*dots.values(), *now.values()])) == 1)


def _contents(dots: Iterable[DotSets]) -> set[tuple[bytes, bytes]]:
    return {(sets.applied.rstrip(b"\0"), sets.retracted.rstrip(b"\0")) for sets in dots}
