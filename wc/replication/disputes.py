"""Find disputed dots, which are splits whose counts differ between replicas.

A split should always produce the same counts, so a dispute means that workers disagree or that a
delta was corrupted in transit. Mismatched digests reveal a dispute, and the delta checksums
identify the splits involved. There is no way to tell which counts are right, so the origin's driver
discards every copy and has the splits recounted (wc/driver/job_loop.py).

Compacted counts cannot be removed individually, so a dispute within a base requires rerunning the
whole job. A digest can also be wrong simply because its key was lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.crdt.dot_sets import DotSets


class Dispute(NamedTuple):
    """The splits from one origin on which the replicas disagree.

    ``dots`` lists the uncompacted ones in ascending order. ``unexplained`` is True if that list is
    empty but the digests differ even though the replicas hold the same dots. In that case, either a
    digest is wrong or the disputed split is hidden inside a base.
    """

    dots: list[int]
    unexplained: bool


def find_dispute(
    replicas: ReplicaSet, job: str, origin: str, dots: Mapping[str, DotSets]
) -> Dispute:
    """Find splits whose counts differ between replicas, ignoring unreachable replicas.

    ``dots`` maps the name of each replica to compare to its dot sets.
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
