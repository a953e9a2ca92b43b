"""Divide compaction among a job's drivers so that each delta is only summed once.

Each origin's driver sums its own deltas and installs the resulting base on every replica. The
deltas are archived on two hosts: the origin itself and the next origin, called its *keeper*. The
keeper records its progress and the matching digest on its replica, and a base never extends beyond
what the keeper has archived.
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
    """One driver's share of a job's compaction.

    ``own`` is the driver's replica and must be one of the ``origins``. Compaction pauses while any
    replica is unreachable, because that replica may still need the deltas.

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
        """Archive the ``kept`` origin's fully replicated deltas and record the progress."""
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
        """Extend this origin's base with the deltas that its keeper has archived.

        The new base is installed on all replicas if it covers at least ``least`` additional dots.
        If ``least`` is None, do nothing until the keeper has fully caught up.

        Return the number of dots compacted, or None if the base was not installed. Raises
        BaseChanged if the replicas need to be repaired first.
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
        for replica in self._replicas.all:
            store = replica.job(self._job)
            store.trim(self._origin, [s for s in store.delta_seqs(self._origin) if s <= through])
        return folded

    def release(self) -> None:
        """Discard the partially built base to free its memory."""
        self._next = None

    def _dot_sets(self, origin: str) -> dict[str, DotSets]:
        """Return the origin's dot sets from every replica, or {} if any is unreachable."""
        answers = self._replicas.ask_all(lambda replica: replica.job(self._job).dot_sets(origin))
        return answers if len(answers) == len(self._replicas.all) else {}

    def _advance(self, through: int, excluded: bytes, archived: str | None) -> NextBase:
        """Extend the next base to ``through`` and check it against the keeper's digest."""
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
        """Install the base on the named replicas, provided all replicas agree on its counts."""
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
        try:
            for name in names:  # one at a time, because each install can block Redis for a second
                stores[name].rebase(self._origin, packed, base.through, base.excluded, base.digest)
        except Rejected as error:
            raise BaseChanged from error

    def _digest_up_to(self, store: ResultStore, dots: DotSets, digest: str, through: int) -> str:
        """Derive the digest of dots 1..``through`` from a replica's full ``digest``.

        This works by XORing out the later dots and all retractions.
        """
        later = list(bitmap.members(bitmap.difference(dots.applied, bitmap.bits_up_to(through))))
        for deltas in batches(later, partial(store.stored_deltas, self._origin)):
            for seq, stored in deltas:
                digest = xor(digest, dot_digest(self._origin, seq, stored))
        for seq in bitmap.members(dots.retracted):
            digest = xor(digest, mark_digest(self._origin, seq))
        return digest

    def _restart(self) -> NoReturn:
        """Restart archiving and compaction from the current base.

        This is needed when a split is recounted with a different result after the keeper or this
        driver has already read it.
        """
        self._next = None
        self._keeper.job(self._job).forget_archived(self._origin)
        raise BaseChanged
