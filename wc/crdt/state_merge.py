"""Merge the records of a state file (state_file.py) into a replica.

This uses the same operations as read repair, so it is safe to merge a file at any time, more than
once, or into a live replica. It only adds what is missing.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from wc.crdt import bitmap
from wc.crdt.replicated_counter import AnyCounter
from wc.crdt.state_file import Base, DeadSplit, Dots, Record, RetractedDots, Seal
from wc.errors import Rejected


class StateMerge:
    """Merges one counter's records into the replica called ``target``."""

    def __init__(self, counter: AnyCounter, target: str, origins: Sequence[str]) -> None:
        self._counter, self._target, self._store = counter, target, counter.stores[target]
        self.origins = origins
        #: The number of dots added to the replica's P and N.
        self.copied = 0
        # The file's P and N so far, by origin.
        self._applied = {origin: bytearray() for origin in origins}
        self._retracted = dict.fromkeys(origins, b"")
        for origin, status in self._store.status(origins).origins.items():
            if status.lost:  # otherwise the lost dots would be skipped as duplicates
                self._store.recheck(origin)

    def take(self, record: Record) -> None:
        """Merge one record. Specifications, manifests and extras are left to the caller."""
        match record:
            case Dots(_, origin, is_retracted, deltas):
                self.copied += sum(self._store.apply(origin, deltas))
                if is_retracted:
                    self.copied += self._store.retract(origin, deltas).count(1)
                for seq, _ in deltas:
                    bitmap.add(self._applied[origin], seq)
            case Base():
                self._take_base(record)
            case RetractedDots(_, origin, dots):
                self._retracted[origin] = dots
                held = self._store.dot_sets(origin)
                self.copied += self._counter.retract_on(self._target, origin, dots, held).count(1)
            case Seal(_, origin, total, revision, retracted):
                self._store.seal(origin, revision, total, retracted)
            case DeadSplit(_, origin, seq, error):
                self._store.mark_dead(origin, {seq: json.loads(error)})

    def left(self) -> int:
        """Return how many of the file's dots are still missing from the replica's P and N."""
        left = 0
        for origin in self.origins:
            held = self._store.dot_sets(origin)
            left += _missing(self._applied[origin], held.applied)
            left += _missing(self._retracted[origin], held.retracted)
        return left

    def _take_base(self, record: Base) -> None:
        """Install the file's base if it covers dots that the replica lacks."""
        _, origin, through, excluded, digest, packed = record
        covered = bitmap.bits_up_to(through)
        self._applied[origin] = bytearray(bitmap.union([self._applied[origin], covered]))
        held = self._store.dot_sets(origin)
        if not (gained := _missing(covered, held.applied)):
            return
        gained += _missing(bitmap.truncated(excluded, through), held.retracted)
        negatives = self._counter.find_deltas(origin, held.retracted_in(through, excluded))
        try:
            if self._store.rebase(origin, packed, through, excluded, digest, negatives.items()):
                self.copied += gained
        except Rejected as error:
            # BEHIND means that a negative was not found. `left` then reports the base's dots.
            if "BEHIND" not in str(error):
                raise


def _missing(wanted: bitmap.Bitmap, held: bytes) -> int:
    return bitmap.count(bitmap.difference(wanted, held))
