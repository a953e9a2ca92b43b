"""Write a replica's counter to a state file (state_file.py).

The replica can stay in use. Merging only adds dots, so at worst the file lacks the latest changes.
If compaction runs during the export, the file may contain two bases, which are merged in order.
"""

from __future__ import annotations

import json

from wc.counts.compressed import is_damaged
from wc.crdt import bitmap
from wc.crdt.batching import batches
from wc.crdt.dot_sets import DotSets
from wc.crdt.state_file import (
    Base,
    DeadSplit,
    Dots,
    ManifestCopy,
    RetractedDots,
    Seal,
    StateError,
    Writer,
)
from wc.crdt.store import CounterStore

#: The maximum number of attempts to export an origin whose base keeps changing.
TRIES = 10


class OriginExport:
    """Exports one origin's dots and metadata.

    If ``as_stored`` is true, compressed counts stay compressed, and corrupt counts are left out.
    """

    def __init__(
        self, writer: Writer, store: CounterStore, origin: str, as_stored: bool = False
    ) -> None:
        self._writer = writer
        self._store = store
        self._origin = origin
        self._as_stored = as_stored
        self._written = bytearray()  # dots that are in the file

    def write(self) -> int:
        """Write the origin's dots to the state file and return how many were exported."""
        job, origin = self._store.job, self._origin
        status = self._store.status([origin]).origins[origin]
        if status.total is not None:
            seal = Seal(job, origin, status.total, status.revision, status.retracted_total)
            self._writer.write(seal)
        copy = self._store.manifest_copy(origin)
        if copy is not None:
            self._writer.write(ManifestCopy(job, origin, copy[1]))
        for _ in range(TRIES):
            dots = self._store.dot_sets(origin)
            # Write the counts for retracted dots first. The base may include them, and a replica
            # that has retracted one needs its counts before it can accept the base.
            self._write_dots(bitmap.intersection([dots.applied, dots.retracted]), retracted=True)
            if not self._write_base(dots):
                continue
            above = bitmap.difference(dots.applied, bitmap.bits_up_to(dots.through))
            self._write_dots(bitmap.difference(above, dots.retracted), retracted=False)
            if self._store.dot_sets(origin).through == dots.through:
                break
        else:
            raise StateError(
                f"Cannot export job {job} because the counts from {origin} "
                "are being compacted. Try again."
            )
        if any(dots.retracted):
            self._writer.write(RetractedDots(job, origin, dots.retracted))
        for dot, error in self._store.dead().items():
            if dot.startswith(f"{origin}/"):
                seq = int(dot.removeprefix(f"{origin}/"))
                self._writer.write(DeadSplit(job, origin, seq, json.dumps(error)))
        return bitmap.count(self._written)

    def _write_base(self, dots: DotSets) -> bool:
        """Write the base. Return False if it changed after ``dots`` was read."""
        if not dots.through:
            return True
        current, packed = self._store.base(self._origin)
        if packed is None or current.base != dots.base:
            return False
        if self._as_stored and is_damaged(packed):
            return True
        self._writer.write(Base(self._store.job, self._origin, *dots.base, packed))
        self._written = bytearray(bitmap.union([self._written, bitmap.bits_up_to(dots.through)]))
        return True

    def _write_dots(self, bits: bytes, *, retracted: bool) -> None:
        """Write the deltas of the dots in ``bits`` that are available and not yet written."""
        seqs = list(bitmap.members(bitmap.difference(bits, self._written)))
        keeps_compression = self._as_stored and not retracted
        read = self._store.stored_deltas if keeps_compression else self._store.contents

        def fetch(batch: list[int]) -> list[bytes | None]:
            found = read(self._origin, batch)
            return [None if self._as_stored and one and is_damaged(one) else one for one in found]

        for deltas in batches(seqs, fetch):
            self._writer.write(Dots(self._store.job, self._origin, retracted, tuple(deltas)))
            for seq, _ in deltas:
                bitmap.add(self._written, seq)
