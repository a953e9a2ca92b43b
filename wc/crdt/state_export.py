"""Write a replica's counter to a state file (state_file.py).

The replica can stay in use. Merging only adds dots, so at worst the file lacks the latest changes.
If compaction runs during the export, the file may contain two bases, which are merged in order.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from wc.counts.compressed import is_damaged
from wc.crdt import bitmap, state_file
from wc.crdt.batching import batches
from wc.crdt.dot_sets import DotSets
from wc.crdt.store import CounterStore

#: The maximum number of attempts to export an origin whose base keeps changing.
TRIES = 10


@dataclass
class OriginExport:
    """Exports one origin's dots and metadata.

    If ``as_stored`` is true, compressed counts stay compressed, and corrupt counts are left out.
    """

    writer: state_file.Writer
    store: CounterStore
    origin: str
    as_stored: bool = False
    _written: bytearray = field(default_factory=bytearray, init=False)  # dots that are in the file

    def write(self) -> int:
        """Write the origin's dots to the state file and return how many were exported."""
        job, origin = self.store.job, self.origin
        status = self.store.status([origin]).origins[origin]
        if status.total is not None:
            seal = status.total, status.revision, status.retracted_total
            self.writer.write(state_file.Seal(job, origin, *seal))
        if copy := self.store.manifest_copy(origin):
            self.writer.write(state_file.ManifestCopy(job, origin, copy[1]))
        for _ in range(TRIES):
            dots = self.store.dot_sets(origin)
            # Write the counts for retracted dots first. The base may include them, and a replica
            # that has retracted one needs its counts before it can accept the base.
            self._write_dots(bitmap.intersection([dots.applied, dots.retracted]), retracted=True)
            if not self._write_base(dots):
                continue
            above = bitmap.difference(dots.applied, bitmap.bits_up_to(dots.through))
            self._write_dots(bitmap.difference(above, dots.retracted), retracted=False)
            if self.store.dot_sets(origin).through == dots.through:
                break
        else:
            raise state_file.StateError(
                f"Cannot export job {job} because the counts from {origin} "
                "are being compacted. Try again."
            )
        if any(dots.retracted):
            self.writer.write(state_file.RetractedDots(job, origin, dots.retracted))
        for dot, error in self.store.dead().items():
            if dot.startswith(f"{origin}/"):
                seq = int(dot.removeprefix(f"{origin}/"))
                self.writer.write(state_file.DeadSplit(job, origin, seq, json.dumps(error)))
        return bitmap.count(self._written)

    def _write_base(self, dots: DotSets) -> bool:
        """Write the base. Return False if it changed after ``dots`` was read."""
        if not dots.through:
            return True
        current, packed = self.store.base(self.origin)
        if packed is None or current.base != dots.base:
            return False
        if self.as_stored and is_damaged(packed):
            return True
        self.writer.write(state_file.Base(self.store.job, self.origin, *dots.base, packed))
        self._written = bytearray(bitmap.union([self._written, bitmap.bits_up_to(dots.through)]))
        return True

    def _write_dots(self, bits: bytes, *, retracted: bool) -> None:
        """Write the deltas of the dots in ``bits`` that are available and not yet written."""
        seqs = list(bitmap.members(bitmap.difference(bits, self._written)))
        keeps_compression = self.as_stored and not retracted
        read = self.store.stored_deltas if keeps_compression else self.store.contents

        def fetch(batch: list[int]) -> list[bytes | None]:
            found = read(self.origin, batch)
            return [None if self.as_stored and one and is_damaged(one) else one for one in found]

        for deltas in batches(seqs, fetch):
            record = state_file.Dots(self.store.job, self.origin, retracted, tuple(deltas))
            self.writer.write(record)
            for seq, _ in deltas:
                bitmap.add(self._written, seq)
