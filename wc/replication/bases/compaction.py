"""Compaction: folds the dots that every replica has into a base, one sum for each origin.

So a replica's memory follows the vocabulary, not the number of splits. The bases of two replicas
may cover different dots; this changes no value and no digest.

Here one driver folds all origins of its own replica, and archives all their deltas. A stream needs
that, because any driver may have to sum up its windows. The drivers of other jobs share the work
(wc/replication/bases/shared_compaction.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from wc.backends.api import Rejected
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.counts.delta import DeltaError, pack
from wc.crdt.dot_sets import foldable
from wc.replication.bases.damaged_counts import remove_damaged
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.next_base import BaseChanged, NextBase, archive_covered

#: The delta of a split without words, and the maximum number of dropped splits that get it at once.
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
    """Fold the dots that all replicas have into the bases of ``own``. Return their number.

    Return None, and stop, if a replica does not answer: it may still need the deltas.
    ``drops_when_full`` is True for a job that may drop splits before they are counted. Raises
    Unavailable, BaseTooLarge, sqlite3.Error, OSError, DeltaError.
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
            count = 0  # a later compaction folds them, when they are repaired
        if count is None:
            return None
        folded += count
    return folded


def _apply_dropped(replicas: ReplicaSet, job: str, origin: str) -> None:
    """Apply an empty delta for each dropped split, because a base ends before the first dot that is
    not applied. Only for dots that all replicas have retracted: no worker will count them."""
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
        return 0  # a replica returned to a checkpoint, and is being repaired
    store = own.job(job)
    stored = store.delta_seqs(origin)
    archive_covered(store, origin, dots.through, archive)
    if (through, excluded) != (dots.through, bitmap.truncated(dots.excluded, through)):
        try:
            base = NextBase(store, origin, archive)
            base.advance(through, excluded)
            store.rebase(origin, base.pack(), through, excluded, base.digest)
        except (BaseChanged, Rejected):
            store.recheck(origin)  # the replica may have lost counts
            return 0
    store.trim(origin, [seq for seq in stored if seq <= through])
    return through - dots.through
