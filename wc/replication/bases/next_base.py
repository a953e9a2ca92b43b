"""Add the counts of newer splits to a host's compacted counts (its base)."""

from __future__ import annotations

from functools import partial

from wc.backends.redis.result_store import ResultStore
from wc.core import bitmap
from wc.core.flow.delta_batches import batches
from wc.core.redis_limits import LARGEST_VALUE
from wc.counts import compressed, kernel
from wc.crdt.dot_sets import dot_digest, xor
from wc.replication.bases.delta_archive import Archive


class BaseChanged(Exception):
    """The replica changed during compaction, so compaction must be retried later.

    Either the replica rolled back to a checkpoint, or another process compacted it first.
    """


class BaseTooLarge(Exception):
    """The compacted counts would be too large to store as one Redis value.

    The splits must stay uncompacted, which uses more memory.
    """


class NextBase:
    """Builds the next version of a host's compacted counts (its base).

    It starts from the current base in ``store``, and holds the combined counts of splits 1 to
    ``through``. The splits in ``excluded`` are left out of the counts, but ``digest`` still covers
    them. Discard the object if any method raises an exception.
    """

    def __init__(self, store: ResultStore, origin: str, archive: Archive) -> None:
        self._store, self._origin, self._archive = store, origin, archive
        self._tally = kernel.new_tally()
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


def archive_covered(store: ResultStore, origin: str, through: int, archive: Archive) -> None:
    """Archive any per-split counts that remain for splits 1 to ``through``.

    These splits are already compacted. Their individual counts can be left behind when the
    compacted counts are copied from another replica or imported from a state file.
    """
    covered = [seq for seq in store.delta_seqs(origin) if seq <= through]
    for deltas in batches(covered, partial(store.stored_deltas, origin)):
        archive.add(origin, deltas)
