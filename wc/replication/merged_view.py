"""A running total of one replica's counts. Each refresh folds only new dots.

A dot's delta never changes, so no dot is read twice. A refresh also subtracts the dots that were
retracted after the last one. If the replica's base covers dots that the view has not added, the
view starts again from the base.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Generic, Protocol, TypeVar

from wc.backends.redis.result_store import ResultStore
from wc.core import bitmap
from wc.core.flow.delta_batches import batches
from wc.counts import kernel
from wc.counts.delta import DeltaError
from wc.counts.kernel import Tally
from wc.counts.lookup import Lookup
from wc.crdt.dot_sets import DotSets

#: Maximum attempts of a refresh. It starts again if the replica's base changes meanwhile.
TRIES = 10
#: Approximate size of a batch in bytes, and its maximum number of deltas. Adding a batch in one
#: call takes half the time of single calls.
BATCH_BYTES, BATCH_DOTS = 32 << 20, 256


class Sum(Protocol):
    """An accumulator of deltas: a tally, or the counts of some words (wc/counts/lookup.py)."""

    def add(self, *packed: bytes) -> None: ...

    def subtract(self, packed: bytes, /) -> None: ...


T = TypeVar("T", bound=Sum)


class Fold(Generic[T]):
    """The sum of one job's deltas on one replica. ``new`` makes an empty sum."""

    def __init__(self, origins: Sequence[str], new: Callable[[], T]) -> None:
        self._origins = tuple(origins)
        self._new = new
        #: Origins of which the last refresh did not find all counts: the sum lacks them.
        self.incomplete: set[str] = set()
        self._begin()

    def _begin(self) -> None:
        self.tally = self._new()
        # Bitmaps by origin: the added dots, and those of them that were subtracted again.
        self._added = {origin: bytearray() for origin in self._origins}
        self._subtracted = {origin: bytearray() for origin in self._origins}
        self._batch: list[tuple[str, int, bytes]] = []  # dots that are still to be added

    def refresh(self, store: ResultStore) -> int:
        """Fold the dots that are new on this replica. Return their number."""
        new = 0
        self._batch.clear()  # may have dots of a failed refresh
        for _ in range(TRIES):
            self.incomplete.clear()
            tally = self.tally
            new += sum(self._refresh(store, origin) for origin in self._origins)
            self._add_batch()
            if self.tally is tally:  # else the sum was started again, without earlier origins
                break
        return new

    def _refresh(self, store: ResultStore, origin: str) -> int:
        new = 0
        for _ in range(TRIES):
            dots = store.dot_sets(origin)
            if not self._covers(origin, dots):
                dots = self._rebuild(store, origin)
            expected, folded = self._fold(store, origin, dots)
            new += folded
            if expected == folded:
                break
            self._add_batch()
            if store.dot_sets(origin).base == dots.base:
                self.incomplete.add(origin)  # the replica has lost the missing deltas
                break
        return new

    def _fold(self, store: ResultStore, origin: str, dots: DotSets) -> tuple[int, int]:
        """Add new dots, and subtract retracted ones. Return the number of dots to fold, and of
        those whose deltas were there."""
        added, subtracted = self._added[origin], self._subtracted[origin]
        fresh = bitmap.difference(bitmap.difference(dots.applied, added), dots.retracted)
        retracted = bitmap.difference(bitmap.intersection([dots.retracted, added]), subtracted)
        folded = 0
        for deltas in batches(list(bitmap.members(fresh)), partial(store.deltas, origin)):
            self._batch += ((origin, seq, delta) for seq, delta in deltas)
            folded += len(deltas)
            batch_bytes = sum(len(delta) for _, _, delta in self._batch)
            if batch_bytes >= BATCH_BYTES or len(self._batch) >= BATCH_DOTS:
                self._add_batch()
        for deltas in batches(list(bitmap.members(retracted)), partial(store.contents, origin)):
            for seq, delta in deltas:
                self.tally.subtract(delta)
                bitmap.add(subtracted, seq)
                folded += 1
        return bitmap.count(fresh) + bitmap.count(retracted), folded

    def _add_batch(self) -> None:
        self.tally.add(*(delta for _, _, delta in self._batch))
        for origin, seq, _ in self._batch:
            bitmap.add(self._added[origin], seq)
        self._batch.clear()

    def _covers(self, origin: str, dots: DotSets) -> bool:
        """Return True if the sum has all dots that the base contains, and none that it excludes."""
        added, subtracted = self._added[origin], self._subtracted[origin]
        inside = bitmap.difference(bitmap.bits_up_to(dots.through), dots.excluded)
        if any(bitmap.difference(inside, added)):
            return False
        return not any(bitmap.intersection([bitmap.difference(added, subtracted), dots.excluded]))

    def _rebuild(self, store: ResultStore, origin: str) -> DotSets:
        """Add the origin's base. If the sum has dots of the origin, start the sum again first."""
        if any(self._added[origin]):
            self._begin()
        # The base may have changed after the dot sets were read, so read both together.
        dots, added = self._add_base(store, origin)
        if added:
            self._added[origin] = bytearray(bitmap.bits_up_to(dots.through))
            self._subtracted[origin] = bytearray(dots.excluded)
        return dots

    def _add_base(self, store: ResultStore, origin: str) -> tuple[DotSets, bool]:
        """Add the origin's base. Return its dot sets, and True if there is a base."""
        dots, base = store.base(origin)
        if base is not None:
            self.tally.add(base)
        return dots, base is not None


class View(Fold[Tally]):
    """The merged counts of one job on one replica."""

    def __init__(self, origins: Sequence[str]) -> None:
        super().__init__(origins, kernel.new_tally)


class WordsView(Fold[Lookup]):
    """The counts of some words only. It reads just the parts of a base with these words, and so
    does not verify the base's checksum."""

    def __init__(self, origins: Sequence[str], words: Sequence[str]) -> None:
        super().__init__(origins, partial(Lookup, words))

    def _add_base(self, store: ResultStore, origin: str) -> tuple[DotSets, bool]:
        dots, size = store.dot_sets(origin), store.base_bytes(origin)
        if size:
            with suppress(DeltaError):
                self.tally.add_parts(size, partial(store.base_part, origin))
                if store.dot_sets(origin).base == dots.base:
                    return dots, True
            self._begin()  # the base changed meanwhile, so the sum may have parts of two bases
        return super()._add_base(store, origin)
