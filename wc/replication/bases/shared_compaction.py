"""Compaction that the drivers of a job share, so that each delta is folded once.

An origin's own driver folds its deltas, and installs the base on every replica. Two hosts keep them
in their archives: that one, and the next origin, its *keeper*. The keeper notes on its replica how
far its archive goes, with the digest of these dots, and no base goes further.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NoReturn

from wc.backends.api import Rejected
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.core.flow.delta_batches import batches
from wc.counts import compressed
from wc.counts.delta import DeltaError
from wc.crdt.dot_sets import DotSets, dot_digest, foldable, mark_digest, xor
from wc.replication.bases.damaged_counts import remove_damaged
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.next_base import BaseChanged, NextBase, archive_covered


class SharedCompaction:
    """The part of the driver whose replica is ``own``, one of the job's ``origins``.

    Nothing happens while a replica does not answer: it may still need the deltas. The methods raise
    Unavailable, BaseTooLarge, sqlite3.Error, OSError, DeltaError.
    """

    def __init__(
        self, replicas: ReplicaSet, own: Replica, job: str, origins: Sequence[str], archive: Archive
    ) -> None:
        self._replicas, self._job, self._archive = replicas, job, archive
        self._origin, self._store = own.name, own.job(job)
        place = origins.index(own.name)
        #: The origin whose keeper this host is; its own name if there is no other origin.
        self.kept = origins[place - 1]
        self._keeper = replicas.by_name[origins[(place + 1) % len(origins)]]
        self._next: NextBase | None = None

    def keep(self) -> None:
        """Archive the deltas of the ``kept`` origin that all replicas have, and note it."""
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
        if sound < len(fresh):  # they are archived later, when they are repaired
            remove_damaged(store, self._job, [origin])
            store.recheck(origin)
        elif fresh:
            store.note_archived(origin, through, digest)

    def fold(self, least: int | None = None) -> int | None:
        """Add the own origin's deltas that the keeper has archived to the next base. Install it on
        all replicas if it has at least ``least`` more dots than the present one. Without ``least``,
        do nothing until the keeper has all that can be folded.

        Return the number of these dots once all replicas have the base; else None. Raises
        BaseChanged if the work was in vain, because the replicas need a repair first.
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
            return None  # the keeper's replica has returned to a checkpoint
        wanted = through, excluded.rstrip(b"\0")
        stale = [n for n, d in answers.items() if (d.through, d.excluded.rstrip(b"\0")) != wanted]
        archive_covered(self._store, self._origin, through - folded, self._archive)
        if stale:
            base = self._advance(through, excluded, digest)
            if folded < (least or 0):
                return None
            self._install(base, stale)
        for replica in self._replicas.all:
            store = replica.job(self._job)
            store.trim(self._origin, [s for s in store.delta_seqs(self._origin) if s <= through])
        return folded

    def release(self) -> None:
        """Free the memory of the next base."""
        self._next = None

    def _dot_sets(self, origin: str) -> dict[str, DotSets]:
        """Return the origin's dots on each replica; {} if one does not answer."""
        answers = self._replicas.ask_all(lambda replica: replica.job(self._job).dot_sets(origin))
        return answers if len(answers) == len(self._replicas.all) else {}

    def _advance(self, through: int, excluded: bytes, archived: str | None) -> NextBase:
        """Return the next base, up to ``through``. ``archived`` is the keeper's digest of it."""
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
            self._begin_again()
        self._next = base
        return base

    def _install(self, base: NextBase, names: list[str]) -> None:
        """Install the base on these replicas, if all replicas have the same counts of its dots."""
        stores = {replica.name: replica.job(self._job) for replica in self._replicas.all}
        states = {name: store.digest(self._origin) for name, store in stores.items()}
        known: dict[str, str] = {}  # a replica's digest -> that of its dots in the base
        for name, (dots, digest) in states.items():
            if digest not in known:
                known[digest] = self._digest_up_to(stores[name], dots, digest, base.through)
        if known[states[self._origin][1]] != base.digest:
            self._begin_again()
        if set(known.values()) != {base.digest}:
            raise BaseChanged  # disputed dots stay outside of bases, to be counted again
        packed = base.pack()
        try:
            for name in names:  # in turn, as each Redis may need a second for it
                stores[name].rebase(self._origin, packed, base.through, base.excluded, base.digest)
        except Rejected as error:
            raise BaseChanged from error

    def _digest_up_to(self, store: ResultStore, dots: DotSets, digest: str, through: int) -> str:
        """Return the digest of a replica's dots 1..``through``: ``digest``, that of all its
        ``dots``, without the later ones and without retractions."""
        later = list(bitmap.members(bitmap.difference(dots.applied, bitmap.bits_up_to(through))))
        for deltas in batches(later, partial(store.stored_deltas, self._origin)):
            for seq, stored in deltas:
                digest = xor(digest, dot_digest(self._origin, seq, stored))
        for seq in bitmap.members(dots.retracted):
            digest = xor(digest, mark_digest(self._origin, seq))
        return digest

    def _begin_again(self) -> NoReturn:
        """Have all dots above the base archived and folded again: some were counted again, with
        another result, after the keeper or this driver had read them."""
        self._next = None
        self._keeper.job(self._job).forget_archived(self._origin)
        raise BaseChanged
