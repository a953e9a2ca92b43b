"""Divide compaction (compaction.py) among the hosts, so that each delta is summed only once.

Each host builds the base for its own origin, and installs it on every replica. The deltas are
archived on that host and on the next one, which is called the origin's *keeper*. Two copies are the
fewest that still allow a retraction after the loss of one host.

The keeper goes first, and records in its replica how far it has archived. The origin never
compacts beyond that point.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NoReturn

from wc import hold_points
from wc.counts import compressed
from wc.counts.delta import DeltaError
from wc.crdt import bitmap
from wc.crdt.batching import batches
from wc.crdt.compaction import (
    BaseChanged,
    NextBase,
    agreed_digest,
    archive_covered,
    on_all_replicas,
)
from wc.crdt.damaged_counts import remove_damaged
from wc.crdt.dot_sets import dot_digest, foldable, xor
from wc.crdt.replicated_counter import AnyCounter
from wc.errors import Rejected


class SharedCompaction:
    """One host's share of the compaction. ``own`` is the name of its replica and of its origin.

    Methods may raise Unavailable, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """

    def __init__(self, counter: AnyCounter, own: str, origins: Sequence[str]) -> None:
        self._counter, self._archive = counter, counter.archive
        self._origin, self._store = own, counter.stores[own]
        place = origins.index(own)
        #: The origin that this host archives as keeper, or this host if there are no others.
        self.kept = origins[place - 1]
        self._keeper = counter.stores[origins[(place + 1) % len(origins)]]
        self._next: NextBase | None = None

    def keep(self) -> None:
        """As keeper, archive the deltas of ``self.kept`` that have reached every replica."""
        store, origin = self._store, self.kept
        if origin == self._origin or not (answers := on_all_replicas(self._counter, origin)):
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
            remove_damaged(store, [origin])
        elif fresh:
            store.note_archived(origin, through, digest)

    def fold(self, least: int | None = None) -> int | None:
        """Compact this host's splits once the keeper has archived them.

        ``least`` is the minimum number of new splits needed before the result is written to the
        replicas. Pass None for the last compaction, which waits until the keeper has caught up.

        Returns the number of splits compacted, or None if the result was not written. Raises
        BaseChanged if the replicas must be repaired first.
        """
        if not (answers := on_all_replicas(self._counter, self._origin)):
            return None
        through, excluded = foldable(answers.values())
        digest = None
        if self._keeper is not self._store:
            archived, digest = self._keeper.archived(self._origin)
            if archived > through or (archived < through and least is None):
                return None
            through, excluded = archived, bitmap.truncated(excluded, archived)
        folded = through - answers[self._origin].through
        if folded < 0:
            return None  # the keeper's replica has rolled back to a checkpoint
        wanted = through, excluded.rstrip(b"\0")
        stale = [n for n, d in answers.items() if (d.through, d.excluded.rstrip(b"\0")) != wanted]
        archive_covered(self._store, self._origin, answers[self._origin].through, self._archive)
        if stale:
            base = self._advance(through, excluded, digest)
            if folded < (least or 0):
                return None
            self._install(base, stale, is_last=least is None)
            hold_points.at("before-trim")
        for store in self._counter.stores.values():
            store.trim(self._origin, [s for s in store.delta_seqs(self._origin) if s <= through])
        return folded

    def release(self) -> None:
        """Discard the compaction in progress to free its memory."""
        self._next = None

    def _advance(self, through: int, excluded: bytes, archived: str | None) -> NextBase:
        """Extend the base to dot ``through``, and check it against the keeper's digest."""
        base, self._next = self._next, None
        try:
            base = base or NextBase(self._store, self._origin, self._archive)
            base.advance(through, excluded)
        except BaseChanged:
            self._store.recheck(self._origin)  # the replica may have lost counts
            raise
        except DeltaError as error:
            if remove_damaged(self._store, [self._origin]):
                raise BaseChanged from error
            raise
        if archived not in (None, base.digest):
            self._restart()
        self._next = base
        return base

    def _install(self, base: NextBase, names: list[str], *, is_last: bool) -> None:
        """Write the base to the named replicas.

        If ``is_last`` is true, the sum is freed first, to leave memory for the replicas' copies.

        Raises Disputed if any replica has different counts for the same splits.
        """
        stores = self._counter.stores
        digest = agreed_digest(self._counter, self._origin, base.through)
        if digest is None:
            raise BaseChanged
        if digest != base.digest:
            self._restart()
        packed = base.pack()
        if is_last:
            self.release()
            base.discard_sum()
        hold_points.at("before-rebase")
        try:
            for name in names:  # one at a time, because each install can block Redis for a second
                stores[name].rebase(self._origin, packed, base.through, base.excluded, base.digest)
        except Rejected as error:
            raise BaseChanged from error

    def _restart(self) -> NoReturn:
        """Abandon the current compaction, reset the keeper's progress and raise BaseChanged.

        This is necessary when a split that was already archived or summed is recounted with a
        different result.
        """
        self._next = None
        self._keeper.forget_archived(self._origin)
        raise BaseChanged
