"""Compact each host's per-split counts into a single sum, called the base.

A split is compacted only after it has reached every replica. After compaction, memory use depends
on the vocabulary size rather than the number of splits. Replicas do not have to compact at the same
pace, because compaction does not change counts or digests.

For most jobs, the drivers share the work (``SharedCompaction``). For streams, each driver compacts
and archives every host's splits, but only on its local replica (``compact``), because any driver
may have to compute the totals for a time window.

A base always covers a host's splits 1 to n, so of any two bases, one contains the other.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import NoReturn

from wc import hold_points
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.counts import compressed
from wc.counts.delta import DeltaError, pack
from wc.counts.tally import new_tally
from wc.crdt import bitmap
from wc.crdt.batching import LARGEST_VALUE, batches
from wc.crdt.dot_sets import DotSets, dot_digest, foldable, mark_digest, xor
from wc.errors import Rejected
from wc.replication.damaged_counts import remove_damaged
from wc.replication.delta_archive import Archive

#: The placeholder delta for dropped splits, and the maximum number of them to fill in at once.
EMPTY_DELTA, MAX_DROPPED = pack({}), 2000


class BaseChanged(Exception):
    """The replica changed during compaction, so compaction must be retried later.

    Either the replica rolled back to a checkpoint, or another process compacted it first.
    """


class BaseTooLarge(Exception):
    """The compacted counts would be too large to store as one Redis value.

    The splits must stay uncompacted, which uses more memory.
    """


class SharedCompaction:
    """One driver's share of a job's compaction, which ensures that each split is summed only once.

    Each driver adds up the counts of its own splits and installs the sum (the base) on every
    replica. The original counts are archived on the driver's host and backed up on a second host,
    called the *keeper*. The keeper records its progress and a digest of the backup in its local
    replica. A split is never compacted until the keeper has archived it. Two copies are the fewest
    that still allow a retraction after the loss of one host.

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
        self._next: _NextBase | None = None

    def keep(self) -> None:
        """Back up the per-split counts of the host named by ``self.kept``.

        A split is archived only after it has reached every replica. Progress is recorded so that
        the other host knows which splits are safe to compact.
        """
        store, origin = self._store, self.kept
        if origin == self._origin or not (answers := _dot_sets(self._replicas, self._job, origin)):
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
        if not (answers := _dot_sets(self._replicas, self._job, self._origin)):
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
        _archive_covered(self._store, self._origin, through - folded, self._archive)
        if stale:
            base = self._advance(through, excluded, digest)
            if folded < (least or 0):
                return None
            self._install(base, stale, is_last=least is None)
            hold_points.at("before-trim")
        for replica in self._replicas.all:
            store = replica.job(self._job)
            store.trim(self._origin, [s for s in store.delta_seqs(self._origin) if s <= through])
        return folded

    def release(self) -> None:
        """Discard the compaction in progress to free its memory."""
        self._next = None

    def _advance(self, through: int, excluded: bytes, archived: str | None) -> _NextBase:
        """Extend the compacted counts up to split number ``through``.

        The result is checked against ``archived``, the digest of the backup copy on another host.
        """
        base, self._next = self._next, None
        try:
            base = base or _NextBase(self._store, self._origin, self._archive)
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

    def _install(self, base: _NextBase, names: list[str], *, is_last: bool) -> None:
        """Write the compacted counts to the named replicas.

        If ``is_last`` is true, the sum is freed first, to leave memory for the replicas' copies.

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
        if is_last:
            self.release()
            base.discard_sum()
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
    if not (answers := _dot_sets(replicas, job, origin)):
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
    if not (answers := _dot_sets(replicas, job, origin)):
        return None
    through, excluded = foldable(answers.values())
    dots = answers[own.name]
    if through < dots.through or any(bitmap.difference(dots.excluded, excluded)):
        return 0  # a replica rolled back to a checkpoint and is being repaired
    store = own.job(job)
    stored = store.delta_seqs(origin)
    _archive_covered(store, origin, dots.through, archive)
    if (through, excluded) != (dots.through, bitmap.truncated(dots.excluded, through)):
        try:
            base = _NextBase(store, origin, archive)
            base.advance(through, excluded)
            hold_points.at("before-rebase")
            store.rebase(origin, base.pack(), through, excluded, base.digest)
        except (BaseChanged, Rejected):
            store.recheck(origin)  # the replica may have lost counts
            return 0
        hold_points.at("before-trim")
    store.trim(origin, [seq for seq in stored if seq <= through])
    return through - dots.through


class _NextBase:
    """Builds the next version of a host's compacted counts (its base).

    It starts from the current base in ``store``, and holds the combined counts of splits 1 to
    ``through``. The splits in ``excluded`` are left out of the counts, but ``digest`` still covers
    them. Discard the object if any method raises an exception.
    """

    def __init__(self, store: ResultStore, origin: str, archive: Archive) -> None:
        self._store, self._origin, self._archive = store, origin, archive
        self._tally = new_tally()
        dots, base = store.base(origin)
        self.through, self.excluded, self.digest = dots.base
        if self.through:
            if base is None:
                raise BaseChanged
            self._tally.add(base)

    def advance(self, through: int, excluded: bytes) -> None:
        """Add the splits up to number ``through`` to the sum, and archive their counts.

        Splits in ``excluded`` are left out of the sum, or subtracted if they were added earlier.

        Raises BaseChanged if the replica changed during compaction, or DeltaError if a delta is
        corrupt. Errors from the archive or the replica are propagated.
        """
        if through < self.through or any(bitmap.difference(self.excluded, excluded)):
            raise BaseChanged
        store, origin = self._store, self._origin
        fresh = range(self.through + 1, through + 1)
        contained = bitmap.truncated(bitmap.difference(excluded, self.excluded), self.through)
        missing = len(fresh) + bitmap.count(contained)
        for deltas in batches(fresh, partial(store.stored_deltas, origin)):
            self._archive.add(origin, deltas)
            for seq, stored in deltas:
                self.digest = xor(self.digest, dot_digest(origin, seq, stored))
            live = (stored for seq, stored in deltas if not bitmap.contains(excluded, seq))
            self._tally.add(*map(compressed.expand, live))
            missing -= len(deltas)
        for deltas in batches(list(bitmap.members(contained)), partial(store.contents, origin)):
            for _, delta in deltas:
                self._tally.subtract(delta)
            missing -= len(deltas)
        if missing:
            raise BaseChanged
        self.through, self.excluded = through, excluded

    def pack(self) -> bytes:
        """Serialize the combined counts. Raises BaseTooLarge if they would not fit in Redis."""
        packed = self._tally.pack()
        if len(packed) > LARGEST_VALUE:
            raise BaseTooLarge(
                f"The combined counts from {self._origin} ({len(self._tally):,} words, "
                f"{len(packed):,} bytes) exceed the Redis limit of {LARGEST_VALUE:,} bytes per "
                "value. The splits will be kept separately, which uses more memory."
            )
        return packed

    def discard_sum(self) -> None:
        """Free the combined counts. Afterwards, only the attributes may be used."""
        del self._tally


def _archive_covered(store: ResultStore, origin: str, through: int, archive: Archive) -> None:
    """Archive any per-split counts that remain for splits 1 to ``through``.

    These splits are already compacted. Their individual counts can be left behind when the
    compacted counts are copied from another replica or imported from a state file.
    """
    covered = [seq for seq in store.delta_seqs(origin) if seq <= through]
    for deltas in batches(covered, partial(store.stored_deltas, origin)):
        archive.add(origin, deltas)


def _dot_sets(replicas: ReplicaSet, job: str, origin: str) -> dict[str, DotSets]:
    """Ask every replica for its splits from the host ``origin``. Return {} if one is down."""
    answers = replicas.ask_all(lambda replica: replica.job(job).dot_sets(origin))
    return answers if len(answers) == len(replicas.all) else {}
