"""Divide compaction (compaction.py) among the hosts, so that each delta is summed only once.

Each host builds the base for its own origin, and installs it on every replica. The deltas are
archived on that host and on the next one, which is called the origin's *keeper*. Two copies are the
fewest that still allow a retraction after the loss of one host.

The keeper goes first, and records in its replica how far it has archived. The origin never
compacts beyond that point.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial, reduce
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
from wc.crdt.dot_sets import DotSets, dot_digest, foldable, xor
from wc.crdt.replicated_counter import AnyCounter
from wc.errors import Rejected


@dataclass(frozen=True)
class _Goal:
    """A base to build. It covers dots 1 to ``through``, and leaves out those in ``excluded``."""

    through: int
    excluded: bytes
    #: The digest of the dots that the keeper has archived, or None if there is no keeper.
    keeper_digest: str | None

    def missing_on(self, all_dots: dict[str, DotSets]) -> list[str]:
        """Return the names of the replicas that do not have this base yet."""
        return [
            replica
            for replica, dots in all_dots.items()
            if not dots.has_base(self.through, self.excluded)
        ]


class SharedCompaction:
    """One host's share of the compaction. ``host`` names both its replica and its origin.

    Methods may raise Unavailable, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """

    def __init__(self, counter: AnyCounter, host: str, origins: Sequence[str]) -> None:
        self._counter = counter
        self._archive = counter.archive
        self._origin = host
        self._store = counter.stores[host]
        self._next: NextBase | None = None

        # The hosts form a ring, in which each is the keeper of the one before it.
        position = origins.index(host)
        next_host = origins[(position + 1) % len(origins)]
        self._keeper = counter.stores[next_host]
        #: The origin that this host archives as keeper, or this host if there are no others.
        self.kept = origins[position - 1]

    def keep(self) -> None:
        """Archive the previous host's deltas, as far as they have reached every replica."""
        previous_host = self.kept
        if previous_host == self._origin:
            return  # there is only one host
        all_dots = on_all_replicas(self._counter, previous_host)
        if not all_dots:
            return

        last_archived, old_digest = self._store.archived(previous_host)
        last_to_archive, _ = foldable(all_dots.values())
        new_seqs = range(last_archived + 1, last_to_archive + 1)
        if not new_seqs:
            return

        delta_digests = self._archive_kept(new_seqs)  # one for each intact delta
        if len(delta_digests) < len(new_seqs):
            remove_damaged(self._store, [previous_host])
            return  # try again once repair has replaced the damaged deltas

        new_digest = reduce(xor, delta_digests, old_digest)
        self._store.note_archived(previous_host, last_to_archive, new_digest)

    def _archive_kept(self, seqs: Sequence[int]) -> list[str]:
        """Archive splits of ``self.kept``, and return the digest of each that was intact."""
        digests = []
        for deltas in batches(seqs, partial(self._store.stored_deltas, self.kept)):
            self._archive.add(self.kept, deltas)
            for seq, stored in deltas:
                if not compressed.is_damaged(stored):
                    digests.append(dot_digest(self.kept, seq, stored))
        return digests

    def fold(self, min_splits: int | None = None) -> int | None:
        """Compact this host's splits once its keeper (the next host) has archived them.

        The new base is only written to the replicas if it gains at least ``min_splits`` splits.
        Omit ``min_splits`` for a job's last compaction, which needs every split to be archived.

        Returns the number of splits compacted, or None if the caller should try again later. Raises
        BaseChanged if the replicas must be repaired first.
        """
        is_last = min_splits is None
        all_dots = on_all_replicas(self._counter, self._origin)
        if not all_dots:
            return None
        goal = self._goal(all_dots.values(), is_last=is_last)
        if goal is None:
            return None

        last_compacted = all_dots[self._origin].through
        if goal.through < last_compacted:
            return None  # the keeper's replica has rolled back to a checkpoint
        new_split_count = goal.through - last_compacted
        archive_covered(self._store, self._origin, last_compacted, self._archive)

        if outdated_replicas := goal.missing_on(all_dots):
            base = self._advance(goal)
            if min_splits is not None and new_split_count < min_splits:
                return None  # the next call goes on building this base
            self._install(base, outdated_replicas, is_last=is_last)
            hold_points.at("before-trim")

        self._trim(goal.through)
        return new_split_count

    def _goal(self, replicas: Collection[DotSets], *, is_last: bool) -> _Goal | None:
        """Decide what the next base must cover, or return None if it is too early to build one.

        The base stops at the last split that the keeper (the next host) has archived.
        """
        last_compactable, excluded = foldable(replicas)
        is_only_host = self._keeper is self._store
        if is_only_host:
            return _Goal(last_compactable, excluded, keeper_digest=None)

        last_archived, keeper_digest = self._keeper.archived(self._origin)
        if last_archived > last_compactable:
            return None  # a replica lacks splits that the keeper has archived
        if is_last and last_archived < last_compactable:
            return None  # the last compaction waits for the keeper to catch up
        return _Goal(last_archived, bitmap.truncated(excluded, last_archived), keeper_digest)

    def _trim(self, through: int) -> None:
        """Delete deltas 1 to ``through`` on every replica."""
        for store in self._counter.stores.values():
            compacted = [seq for seq in store.delta_seqs(self._origin) if seq <= through]
            store.trim(self._origin, compacted)

    def release(self) -> None:
        """Discard the compaction in progress to free its memory."""
        self._next = None

    def _advance(self, goal: _Goal) -> NextBase:
        """Extend the base as far as the goal, and check it against the keeper's digest."""
        # Resume the previous call's base. Clear the attribute, so that an error discards the base.
        base = self._next
        self._next = None

        try:
            if base is None:
                base = NextBase(self._store, self._origin, self._archive)
            base.advance(goal.through, goal.excluded)
        except BaseChanged:
            self._store.recheck(self._origin)  # the replica may have lost counts
            raise
        except DeltaError as error:
            if remove_damaged(self._store, [self._origin]):
                raise BaseChanged from error  # try again once the corrupt splits are repaired
            raise

        if goal.keeper_digest is not None and goal.keeper_digest != base.digest:
            self._raise_and_start_over()
        self._next = base
        return base

    def _install(self, base: NextBase, names: list[str], *, is_last: bool) -> None:
        """Write the base to the named replicas.

        Raises Disputed if any replica has different counts for the same splits.
        """
        stores = self._counter.stores
        digest = agreed_digest(self._counter, self._origin, base.through)
        if digest is None:
            raise BaseChanged  # a replica has lost these splits, or has compacted past them
        if digest != base.digest:
            self._raise_and_start_over()

        packed = base.pack()
        if is_last:
            # The sum is no longer needed, so leave its memory for the replicas' copies.
            self.release()
            base.discard_sum()

        hold_points.at("before-rebase")
        try:
            for name in names:  # one at a time, because each install can block Redis for a second
                stores[name].rebase(self._origin, packed, base.through, base.excluded, base.digest)
        except Rejected as error:
            raise BaseChanged from error

    def _raise_and_start_over(self) -> NoReturn:
        """Abandon the current compaction, reset the keeper's progress and raise BaseChanged.

        This is necessary when a split that was already archived or summed is recounted with a
        different result.
        """
        self._next = None
        self._keeper.forget_archived(self._origin)
        raise BaseChanged
