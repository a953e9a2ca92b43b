"""Divide compaction among a job's drivers so that each split is only summed once.

Each driver adds up the counts of its own splits and installs the sum (the base) on every replica.
The original counts are archived on the driver's host and backed up on a second host, called the
*keeper*. The keeper records its progress and a digest of the backup in its local replica. A split
is never compacted until the keeper has archived it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NoReturn

from wc.backends.api import Rejected
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap, hold_points
from wc.core.flow.delta_batches import batches
from wc.counts import compressed
from wc.counts.delta import DeltaError
from wc.crdt.dot_sets import DotSets, dot_digest, foldable, mark_digest, xor
from wc.replication.bases.damaged_counts import remove_damaged
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.next_base import BaseChanged, NextBase, archive_covered


class SharedCompaction:
    """One driver's share of a job's compaction.

    ``own`` is the driver's replica, and its host must be listed in ``origins``. Compaction pauses
    while any replica is unreachable, because repairing that replica may require the uncompacted
    counts.

    Methods may raise Unavailable, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """

    def __init__(
        self, replicas: ReplicaSet, own: Replica, job: str, origins: Sequence[str], archive: Archive
    ) -> None:
        self._replicas, self._job, self._archive = replicas, job, archive
        self._origin, self._store = own.name, own.job(job)
        place = origins.index(own.name)
        #: The origin that this host archives as keeper, or this host if there are no others.
        self.kept = origins[place - 1]
        self._keeper = replicas.by_name[origins[(place + 1) % len(origins)]]
        self._next: NextBase | None = None

    def keep(self) -> None:
        """Back up the per-split counts of the host named by ``self.kept``.

        A split is archived only after it has reached every replica. Progress is recorded so that
        the other host knows which splits are safe to compact.
        """
        store, origin = self._store, self.kept
        if origin == self._origin or not (answers := self._dot_sets(origin)):
            return
        archived, digest = store.archived(origin)
        through, _ = foldable(answers.values())
        fresh = range(archived + 1, through + 1)
        sound = 0
        for deltas in batches(fresh, partial(store.stored_deltas, origin)):
            self._archive.add(origin, deltas)
            for seq, stored in deltas:
                if not compressed.is_damaged(stored):
                    digest, sound = xor(digest, dot_digest(origin, seq, stored)), sound + 1
        if sound < len(fresh):  # try again after they have been repaired
            remove_damaged(store, self._job, [origin])
            store.recheck(origin)
        elif fresh:
            store.note_archived(origin, through, digest)

    def fold(self, least: int | None = None) -> int | None:
        """Compact this host's splits once they have been backed up on another host.

        ``least`` is the minimum number of new splits needed before the result is written to the
        replicas. If it is None, compaction is postponed until the backup is up to date.

        Returns the number of splits compacted, or None if the result was not written. Raises
        BaseChanged if the replicas must be repaired first.
        """
        if not (answers := self._dot_sets(self._origin)):
            return None
        through, excluded = foldable(answers.values())
        digest = None
        if self._keeper.name != self._origin:
            archived, digest = self._keeper.job(self._job).archived(self._origin)
            if archived > through or (archived < through and least is None):
                return None
            through, excluded = archived, bitmap.truncated(excluded, archived)
        folded = through - answers[self._origin].through
        if folded < 0:
            return None  # the keeper's replica has rolled back to a checkpoint
        wanted = through, excluded.rstrip(b"\0")
        stale = [n for n, d in answers.items() if (d.through, d.excluded.rstrip(b"\0")) != wanted]
        archive_covered(self._store, self._origin, through - folded, self._archive)
        if stale:
            base = self._advance(through, excluded, digest)
            if folded < (least or 0):
                return None
            self._install(base, stale)
            hold_points.at("before-trim")
        for replica in self._replicas.all:
            store = replica.job(self._job)
            store.trim(self._origin, [s for s in store.delta_seqs(self._origin) if s <= through])
        return folded

    def release(self) -> None:
        """Discard the compaction in progress to free its memory."""
        self._next = None

    def _dot_sets(self, origin: str) -> dict[str, DotSets]:
        """Ask every replica for its list of splits from the host ``origin``.

        Returns {} if any replica is unreachable.
        """
        answers = self._replicas.ask_all(lambda replica: replica.job(self._job).dot_sets(origin))
        return answers if len(answers) == len(self._replicas.all) else {}

    def _advance(self, through: int, excluded: bytes, archived: str | None) -> NextBase:
        """Extend the compacted counts up to split number ``through``.

        The result is checked against ``archived``, the digest of the backup copy on another host.
        """
        base, self._next = self._next, None
        try:
            base = base or NextBase(self._store, self._origin, self._archive)
            base.advance(through, excluded)
        except BaseChanged:
            self._store.recheck(self._origin)  # the replica may have lost counts
            raise
        except DeltaError as error:
            if remove_damaged(self._store, self._job, [self._origin]):
                raise BaseChanged from error
            raise
        if archived not in (None, base.digest):
            self._restart()
        self._next = base
        return base

    def _install(self, base: NextBase, names: list[str]) -> None:
        """Write the compacted counts to the named replicas.

        Raises BaseChanged if any replica has different counts for the same splits.
        """
        stores = {replica.name: replica.job(self._job) for replica in self._replicas.all}
        states = {name: store.digest(self._origin) for name, store in stores.items()}
        known: dict[str, str] = {}  # full digest -> digest of the dots that the base covers
        for name, (dots, digest) in states.items():
            if digest not in known:
                known[digest] = self._digest_up_to(stores[name], dots, digest, base.through)
        if known[states[self._origin][1]] != base.digest:
            self._restart()
        if set(known.values()) != {base.digest}:
            raise BaseChanged  # leave disputed dots uncompacted so they can be recounted
        packed = base.pack()
        hold_points.at("before-rebase")
        try:
            for name in names:  # one at a time, because each install can block Redis for a second
                stores[name].rebase(self._origin, packed, base.through, base.excluded, base.digest)
        except Rejected as error:
            raise BaseChanged from error

    def _digest_up_to(self, store: ResultStore, dots: DotSets, digest: str, through: int) -> str:
        """Derive the digest of splits 1 to ``through`` from a replica's full ``digest``.

        This works by XORing out the later splits and all retractions.
        """
        later = list(bitmap.members(bitmap.difference(dots.applied, bitmap.bits_up_to(through))))
        for deltas in batches(later, partial(store.stored_deltas, self._origin)):
            for seq, stored in deltas:
                digest = xor(digest, dot_digest(self._origin, seq, stored))
        for seq in bitmap.members(dots.retracted):
            digest = xor(digest, mark_digest(self._origin, seq))
        return digest

    def _restart(self) -> NoReturn:
        """Abandon the current compaction, reset the backup's progress and raise BaseChanged.

        This is necessary when a split that was already archived or summed is recounted with a
        different result.
        """
        self._next = None
        self._keeper.job(self._job).forget_archived(self._origin)
        raise BaseChanged
