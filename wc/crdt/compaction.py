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
    """Compact one replica. Return the number of dots that were compacted.

    Returns None if any replica is unreachable. Set ``fills_gaps`` if dots are often retracted
    without ever being counted.

    Raises Unavailable, Disputed, BaseTooLarge, sqlite3.Error, OSError or DeltaError.
    """
    total = 0
    for origin in origins:
        if fills_gaps:
            _fill_gaps(counter, origin)

        dots_by_replica = on_all_replicas(counter, origin)
        if not dots_by_replica:
            return None

        try:
            total += _compact_origin(counter, replica, origin, dots_by_replica)
        except DeltaError:
            # Corrupt splits are removed now, and compacted once repair has replaced them.
            removed_count = remove_damaged(counter.stores[replica], [origin])
            if not removed_count:
                raise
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


def _compact_origin(
    counter: AnyCounter, replica: str, origin: str, dots_by_replica: dict[str, DotSets]
) -> int:
    """Compact an origin's dots on one replica, and return how many dots the base gained."""
    through, excluded = foldable(dots_by_replica.values())
    if _would_shrink_base(dots_by_replica, replica, through, excluded):
        return 0

    store = counter.stores[replica]
    old_dots = dots_by_replica[replica]
    compacted_seqs = [seq for seq in store.delta_seqs(origin) if seq <= through]
    archive_covered(store, origin, old_dots.through, counter.archive)

    if not old_dots.has_base(through, excluded):
        was_replaced = _replace_base(counter, store, origin, through, excluded)
        if not was_replaced:
            return 0
        hold_points.at("before-trim")

    store.trim(origin, compacted_seqs)
    return through - old_dots.through


def _would_shrink_base(
    dots_by_replica: dict[str, DotSets], replica: str, through: int, excluded: bytes
) -> bool:
    """Return True if the proposed base for ``replica`` would undo part of an earlier compaction.

    This happens after a replica has rolled back to a checkpoint.
    """
    is_shorter = any(through < dots.through for dots in dots_by_replica.values())
    keeps_exclusions = bitmap.is_subset(dots_by_replica[replica].excluded, excluded)
    return is_shorter or not keeps_exclusions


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

    Returns None if a replica has lost some of these dots, or has compacted them together with later
    dots. Raises Disputed if the replicas' digests differ.
    """
    # A full digest covers all of a replica's dots, and a prefix digest stops at `through`.
    full_digests = set()
    prefix_digests: dict[str, str] = {}  # by full digest
    for store in counter.stores.values():
        dots, full_digest = store.digest(origin)
        full_digests.add(full_digest)
        if full_digest in prefix_digests:
            continue  # an identical replica has already answered

        prefix_digest = _digest_up_to(store, origin, dots, full_digest, through)
        if prefix_digest is not None:
            prefix_digests[full_digest] = prefix_digest

    if len(prefix_digests) < len(full_digests):
        return None
    distinct_digests = set(prefix_digests.values())
    if len(distinct_digests) > 1:
        raise Disputed
    return distinct_digests.pop()


def _digest_up_to(
    store: CounterStore, origin: str, dots: DotSets, full_digest: str, through: int
) -> str | None:
    """Return the digest of a replica's deltas 1 to ``through``, or None if it cannot be known.

    ``full_digest`` is the XOR of all the replica's deltas and retractions. XORing an entry a second
    time removes the entry from the digest.
    """
    if dots.through > through:
        return None  # the base has merged these deltas with later ones
    if bitmap.prefix(dots.applied) < through:
        return None  # one of these deltas is missing

    # Remove the later deltas.
    digest = full_digest
    later_dots = bitmap.difference(dots.applied, bitmap.bits_up_to(through))
    later_seqs = list(bitmap.members(later_dots))
    checksums = store.checksums(origin, later_seqs)
    for seq, checksum in zip(later_seqs, checksums, strict=True):
        if not checksum:
            store.recheck(origin)  # the replica may have lost counts
            return None
        digest = xor(digest, checksum_digest(origin, seq, checksum))

    # Remove the retractions.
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
        if through < self.through:
            raise BaseChanged  # a base can only grow
        if not bitmap.is_subset(self.excluded, excluded):
            raise BaseChanged  # an excluded split must stay excluded

        seqs_to_add = range(self.through + 1, through + 1)
        added_count = self._add(seqs_to_add, excluded)

        newly_excluded = bitmap.difference(excluded, self.excluded)
        seqs_to_subtract = [seq for seq in bitmap.members(newly_excluded) if seq <= self.through]
        subtracted_count = self._subtract(seqs_to_subtract)

        if added_count < len(seqs_to_add) or subtracted_count < len(seqs_to_subtract):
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
