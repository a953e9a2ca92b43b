"""Compact each host's per-split counts into a single sum, called the base.

A split is compacted only after it has reached every replica. After compaction, memory use depends
on the vocabulary size rather than the number of splits. Replicas do not have to compact at the same
pace, because compaction does not change counts or digests.

With this module, each driver compacts and archives every host's splits, but only on its local
replica. Streams require this because any driver may have to compute the totals for a time window.
For other jobs, the drivers share the work (see shared_compaction.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from wc.backends.api import Rejected
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap, hold_points
from wc.counts.delta import DeltaError, pack
from wc.crdt.dot_sets import foldable
from wc.replication.bases.damaged_counts import remove_damaged
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.next_base import BaseChanged, NextBase, archive_covered

#: The placeholder delta for dropped splits, and the maximum number of them to fill in at once.
EMPTY_DELTA, MAX_DROPPED = pack({}), 2000


def compact(
    replicas: ReplicaSet,
    own: Replica,
    job: str,
    origins: Sequence[str],
    archive: Archive,
    *,
    drops_when_full: bool = False,
) -> int | None:
    """Compact the fully replicated splits on the local replica, ``own``.

    Returns the number of splits compacted. If any replica is unreachable, this stops and returns
    None, because the uncompacted counts may be needed to repair that replica. Set
    ``drops_when_full`` if the job drops splits when it is overloaded.

    Raises Unavailable, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """
    folded = 0
    for origin in origins:
        if drops_when_full:
            _apply_dropped(replicas, job, origin)
        try:
            count = _compact(replicas, own, job, origin, archive)
        except DeltaError:
            if not remove_damaged(own.job(job), job, [origin]):
                raise
            count = 0  # they will be compacted once they have been repaired
        if count is None:
            return None
        folded += count
    return folded


def _apply_dropped(replicas: ReplicaSet, job: str, origin: str) -> None:
    """Store empty counts for dropped splits, because compaction cannot skip over gaps.

    This is only done once a split has been retracted on every replica, which guarantees that no
    worker will count it.
    """
    answers = replicas.ask_all(lambda replica: replica.job(job).dot_sets(origin))
    if len(answers) < len(replicas.all):
        return
    dropped = bitmap.difference(
        bitmap.intersection([dots.retracted for dots in answers.values()]),
        bitmap.union([dots.applied for dots in answers.values()]),
    )
    deltas = [(seq, EMPTY_DELTA) for seq in islice(bitmap.members(dropped), MAX_DROPPED)]
    if deltas:
        replicas.ask_all(lambda replica: replica.job(job).apply(origin, deltas))


def _compact(
    replicas: ReplicaSet, own: Replica, job: str, origin: str, archive: Archive
) -> int | None:
    answers = replicas.ask_all(lambda replica: replica.job(job).dot_sets(origin))
    if len(answers) < len(replicas.all):
        return None
    through, excluded = foldable(answers.values())
    dots = answers[own.name]
    if through < dots.through or any(bitmap.difference(dots.excluded, excluded)):
        return 0  # a replica rolled back to a checkpoint and is being repaired
    store = own.job(job)
    stored = store.delta_seqs(origin)
    archive_covered(store, origin, dots.through, archive)
    if (through, excluded) != (dots.through, bitmap.truncated(dots.excluded, through)):
        try:
            base = NextBase(store, origin, archive)
            base.advance(through, excluded)
            hold_points.at("before-rebase")
            store.rebase(origin, base.pack(), through, excluded, base.digest)
        except (BaseChanged, Rejected):
            store.recheck(origin)  # the replica may have lost counts
            return 0
        hold_points.at("before-trim")
    store.trim(origin, [seq for seq in stored if seq <= through])
    return through - dots.through
