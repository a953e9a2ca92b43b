"""Replace an origin's deltas with their sum, the base.

Memory use then depends on the vocabulary rather than on the number of splits. There are four steps:

1. Find the largest n such that every replica has applied dots 1 to n. If a replica is unreachable,
   stop, because repairing it may require the separate deltas. Also stop if their digests for
   these dots differ, because a disputed dot cannot be recounted once it is in a base.
2. Archive the new deltas on disk, and add them to a copy of the current base (`NextBase`). Leave
   out the dots that every replica has retracted.
3. Replace the base in one atomic step (`CounterStore.rebase`).
4. Delete the deltas that it covers (`CounterStore.trim`). Readers already ignore them, so a crash
   before this step changes no count.

P, N and the digest stay the same, so replicas do not have to compact at the same time. `compact`
works on a single replica. In shared_compaction.py, hosts divide the same work among themselves.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice

from wc import hold_points
from wc.counts import compressed
from wc.counts.delta import DeltaError, pack
from wc.counts.tally import new_tally
from wc.crdt import bitmap
from wc.crdt.batching import LARGEST_VALUE, batches
from wc.crdt.damaged_counts import remove_damaged
from wc.crdt.delta_archive import Archive
from wc.crdt.dot_sets import DotSets, checksum_digest, dot_digest, foldable, mark_digest, xor
from wc.crdt.replicated_counter import AnyCounter
from wc.crdt.store import CounterStore
from wc.errors import Rejected

#: The maximum number of gaps to fill at once.
MAX_GAPS = 2000


class BaseChanged(Exception):
    """The replica changed during compaction, so compaction must be retried later.

    Either the replica rolled back to a checkpoint, or another process compacted it first.
    """


class Disputed(BaseChanged):
    """The replicas seem to have different counts for the same dots. Repair can tell which ones."""


class BaseTooLarge(Exception):
    """The base would not fit in one Redis value, so its deltas must stay separate."""


def compact(
    counter: AnyCounter, own: str, origins: Sequence[str], *, fills_gaps: bool = False
) -> int | None:
    """Compact the replica ``own``. Return the number of dots, or None if a replica is unreachable.

    Set ``fills_gaps`` if dots are often retracted without ever being counted.

    Raises Unavailable, Disputed, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """
    folded = 0
    for origin in origins:
        if fills_gaps:
            _fill_gaps(counter, origin)
        try:
            count = _compact(counter, own, origin)
        except DeltaError:
            if not remove_damaged(counter.stores[own], [origin]):
                raise
            count = 0  # they will be compacted once they have been repaired
        if count is None:
            return None
        folded += count
    return folded


def _fill_gaps(counter: AnyCounter, origin: str) -> None:
    """Apply empty deltas for dots that will never be counted, because a base cannot have gaps.

    These are the dots that every replica has retracted, and that none has applied.
    """
    if not (answers := on_all_replicas(counter, origin)):
        return
    gaps = bitmap.difference(
        bitmap.intersection([dots.retracted for dots in answers.values()]),
        bitmap.union([dots.applied for dots in answers.values()]),
    )
    if seqs := list(islice(bitmap.members(gaps), MAX_GAPS)):
        counter.apply(origin, dict.fromkeys(seqs, pack({})))


def _compact(counter: AnyCounter, own: str, origin: str) -> int | None:
    if not (answers := on_all_replicas(counter, origin)):
        return None
    through, excluded = foldable(answers.values())
    dots = answers[own]
    longest = max(other.through for other in answers.values())
    if through < longest or any(bitmap.difference(dots.excluded, excluded)):
        return 0  # a replica rolled back to a checkpoint and is being repaired
    store, archive = counter.stores[own], counter.archive
    stored = store.delta_seqs(origin)
    archive_covered(store, origin, dots.through, archive)
    if (through, excluded) != (dots.through, bitmap.truncated(dots.excluded, through)):
        if (digest := agreed_digest(counter, origin, through)) is None:
            return 0
        try:
            base = NextBase(store, origin, archive)
            base.advance(through, excluded)
            if base.digest != digest:
                raise BaseChanged
            hold_points.at("before-rebase")
            store.rebase(origin, base.pack(), through, excluded, base.digest)
        except (BaseChanged, Rejected):
            store.recheck(origin)  # the replica may have lost counts
            return 0
        hold_points.at("before-trim")
    store.trim(origin, [seq for seq in stored if seq <= through])
    return through - dots.through


def agreed_digest(counter: AnyCounter, origin: str, through: int) -> str | None:
    """Return the digest that every replica has for dots 1 to ``through``.

    Returns None if a replica has lost some of them, or has compacted them together with later dots.
    Raises Disputed if the replicas' digests differ.
    """
    partial_digests: dict[str, str | None] = {}  # by full digest, since most replicas are equal
    for store in counter.stores.values():
        dots, digest = store.digest(origin)
        if partial_digests.get(digest) is None:
            partial_digests[digest] = _digest_up_to(store, origin, dots, digest, through)

    digests = set(partial_digests.values())
    if None in digests:
        return None
    if len(digests) > 1:
        raise Disputed
    return digests.pop()


def _digest_up_to(
    store: CounterStore, origin: str, dots: DotSets, digest: str, through: int
) -> str | None:
    """XOR the dots after ``through``, and all retractions, out of a replica's full ``digest``."""
    if not dots.through <= through <= bitmap.prefix(dots.applied):
        return None

    later = list(bitmap.members(bitmap.difference(dots.applied, bitmap.bits_up_to(through))))
    for seq, checksum in zip(later, store.checksums(origin, later), strict=True):
        if not checksum:
            store.recheck(origin)  # the replica may have lost counts
            return None
        digest = xor(digest, checksum_digest(origin, seq, checksum))
    for seq in bitmap.members(dots.retracted):
        digest = xor(digest, mark_digest(origin, seq))
    return digest


class NextBase:
    """Builds the next version of an origin's base.

    It starts from the current base in ``store``, and holds the combined counts of splits 1 to
    ``through``. The splits in ``excluded`` are left out of the counts, but ``digest`` still covers
    them. Discard the object if any method raises an exception.
    """

    def __init__(self, store: CounterStore, origin: str, archive: Archive) -> None:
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


def archive_covered(store: CounterStore, origin: str, through: int, archive: Archive) -> None:
    """Archive any deltas that were left behind when a base was copied to this replica."""
    covered = [seq for seq in store.delta_seqs(origin) if seq <= through]
    for deltas in batches(covered, partial(store.stored_deltas, origin)):
        archive.add(origin, deltas)


def on_all_replicas(counter: AnyCounter, origin: str) -> dict[str, DotSets]:
    """Return an origin's dots on every replica, or {} unless all of them respond."""
    answers = counter.dot_sets(origin)
    return answers if len(answers) == len(counter.stores) else {}
