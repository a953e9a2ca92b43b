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
    counter: AnyCounter, replica: str, origins: Sequence[str], *, fills_gaps: bool = False
) -> int | None:
    """Compact one replica. Return the number of dots, or None if any replica is unreachable.

    Set ``fills_gaps`` if dots are often retracted without ever being counted.

    Raises Unavailable, Disputed, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """
    total = 0
    for origin in origins:
        if fills_gaps:
            _fill_gaps(counter, origin)

        try:
            compacted = _compact_origin(counter, replica, origin)
        except DeltaError:
            if not remove_damaged(counter.stores[replica], [origin]):
                raise
            continue  # the corrupt splits will be compacted once they have been repaired

        if compacted is None:
            return None
        total += compacted
    return total


def _fill_gaps(counter: AnyCounter, origin: str) -> None:
    """Apply empty deltas for dots that will never be counted, because a base cannot have gaps.

    These are the dots that every replica has retracted, and that none has applied.
    """
    replicas = on_all_replicas(counter, origin).values()
    if not replicas:
        return

    retracted_everywhere = bitmap.intersection([dots.retracted for dots in replicas])
    applied_anywhere = bitmap.union([dots.applied for dots in replicas])
    gaps = bitmap.difference(retracted_everywhere, applied_anywhere)
    if seqs := list(islice(bitmap.members(gaps), MAX_GAPS)):
        counter.apply(origin, dict.fromkeys(seqs, pack({})))


def _compact_origin(counter: AnyCounter, replica: str, origin: str) -> int | None:
    """Compact an origin's dots on one replica. The result is the same as for `compact`."""
    all_dots = on_all_replicas(counter, origin)
    if not all_dots:
        return None

    through, excluded = foldable(all_dots.values())
    local_dots = all_dots[replica]
    longest_base = max(dots.through for dots in all_dots.values())
    if through < longest_base or not bitmap.is_subset(local_dots.excluded, excluded):
        return 0  # the base would shrink, because a replica has rolled back to a checkpoint

    store = counter.stores[replica]
    stored_seqs = store.delta_seqs(origin)
    archive_covered(store, origin, local_dots.through, counter.archive)

    if not local_dots.has_base(through, excluded):
        if not _replace_base(counter, store, origin, through, excluded):
            return 0
        hold_points.at("before-trim")

    store.trim(origin, [seq for seq in stored_seqs if seq <= through])
    return through - local_dots.through


def _replace_base(
    counter: AnyCounter, store: CounterStore, origin: str, through: int, excluded: bytes
) -> bool:
    """Build and install a base that covers dots 1 to ``through``. Return False to give up."""
    digest = agreed_digest(counter, origin, through)
    if digest is None:
        return False

    try:
        base = NextBase(store, origin, counter.archive)
        base.advance(through, excluded)
        if base.digest != digest:
            raise BaseChanged
        hold_points.at("before-rebase")
        store.rebase(origin, base.pack(), through, excluded, base.digest)
    except (BaseChanged, Rejected):
        store.recheck(origin)  # the replica may have lost counts
        return False
    return True


def agreed_digest(counter: AnyCounter, origin: str, through: int) -> str | None:
    """Return the digest that every replica has for dots 1 to ``through``.

    Returns None if a replica has lost some of them, or has compacted them together with later dots.
    Raises Disputed if the replicas' digests differ.
    """
    # Replicas with the same full digest have the same partial one, so reuse it once it is known.
    partial_by_full: dict[str, str | None] = {}
    for store in counter.stores.values():
        dots, full_digest = store.digest(origin)
        is_known = partial_by_full.get(full_digest) is not None
        if not is_known:
            partial_by_full[full_digest] = _digest_up_to(store, origin, dots, full_digest, through)

    digests = set(partial_by_full.values())
    if None in digests:
        return None
    if len(digests) > 1:
        raise Disputed
    return digests.pop()


def _digest_up_to(
    store: CounterStore, origin: str, dots: DotSets, digest: str, through: int
) -> str | None:
    """Return the digest of a replica's deltas 1 to ``through``, or None if it cannot be known.

    The replica's full ``digest`` is the XOR of all its deltas and retractions. XORing the later
    deltas and the retractions a second time takes them out.
    """
    if not dots.through <= through <= bitmap.prefix(dots.applied):
        return None  # the base already covers later dots, or an earlier dot is missing

    later_dots = bitmap.difference(dots.applied, bitmap.bits_up_to(through))
    later_seqs = list(bitmap.members(later_dots))
    checksums = store.checksums(origin, later_seqs)
    for seq, checksum in zip(later_seqs, checksums, strict=True):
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
        self._store = store
        self._origin = origin
        self._archive = archive
        self._tally = new_tally()

        dots, base = store.base(origin)
        self.through, self.excluded, self.digest = dots.base
        if self.through:
            if base is None:
                raise BaseChanged  # the replica lists a base, but has lost its counts
            self._tally.add(base)

    def advance(self, through: int, excluded: bytes) -> None:
        """Add the splits up to number ``through`` to the sum, and archive their counts.

        Splits in ``excluded`` are left out of the sum, or subtracted if they were added earlier.

        Raises BaseChanged if the replica changed during compaction, or DeltaError if a delta is
        corrupt. Errors from the archive or the replica are propagated.
        """
        if through < self.through or not bitmap.is_subset(self.excluded, excluded):
            raise BaseChanged  # a base can only grow, and cannot take back an excluded split

        new_seqs = range(self.through + 1, through + 1)
        added = self._add(new_seqs, excluded)

        newly_excluded = bitmap.difference(excluded, self.excluded)
        seqs_to_subtract = [seq for seq in bitmap.members(newly_excluded) if seq <= self.through]
        subtracted = self._subtract(seqs_to_subtract)

        if added < len(new_seqs) or subtracted < len(seqs_to_subtract):
            raise BaseChanged  # the replica no longer has all of the deltas
        self.through = through
        self.excluded = excluded

    def _add(self, seqs: Sequence[int], excluded: bytes) -> int:
        """Archive these splits, and sum those that are not excluded. Return how many were read."""
        read = 0
        for deltas in batches(seqs, partial(self._store.stored_deltas, self._origin)):
            self._archive.add(self._origin, deltas)
            for seq, stored in deltas:
                self.digest = xor(self.digest, dot_digest(self._origin, seq, stored))

            included = [stored for seq, stored in deltas if not bitmap.contains(excluded, seq)]
            self._tally.add(*map(compressed.expand, included))
            read += len(deltas)
        return read

    def _subtract(self, seqs: Sequence[int]) -> int:
        """Subtract these splits from the sum, and return how many of them the replica had."""
        subtracted = 0
        for deltas in batches(seqs, partial(self._store.contents, self._origin)):
            for _, delta in deltas:
                self._tally.subtract(delta)
            subtracted += len(deltas)
        return subtracted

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
