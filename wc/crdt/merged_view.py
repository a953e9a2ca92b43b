"""Read the counter's value on one replica, and keep it up to date.

For each origin, the value is the base, minus its negatives, plus the deltas of the later dots that
are in P but not in N. Deltas never change, so a refresh only has to add the new dots and subtract
the newly retracted ones. Bitmaps record what the sum contains, so that no dot is added twice. If a
dot is compacted before a refresh has added it, the sum starts again from the base.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Generic, NamedTuple, TypeVar

from faultline_common.background_call import BackgroundCall
from wc.counts.delta import DeltaError
from wc.counts.tally import Tally, new_tally
from wc.counts.word_lookup import Lookup
from wc.crdt import bitmap
from wc.crdt.batching import batches
from wc.crdt.dot_sets import DotSets
from wc.crdt.status import ReplicaJobStatus
from wc.crdt.store import CounterStore
from wc.errors import WordCountError

#: The maximum number of attempts per refresh. A refresh restarts if the base changes midway.
TRIES = 10
#: The approximate batch size in bytes. Adding deltas in batches is twice as fast.
BATCH_BYTES = 32 << 20
#: The maximum number of deltas per batch.
BATCH_DOTS = 256


class UnreadableCounts(WordCountError):
    """The replica cannot provide counts that match its list of splits."""


class _Split(NamedTuple):
    """A split that has been fetched, and is waiting to be added to the sum."""

    origin: str
    seq: int
    delta: bytes


T = TypeVar("T", bound=Tally | Lookup)


class RunningSum(Generic[T]):
    """The running sum of a job's counts on one replica.

    The ``new`` argument is a function that creates an empty accumulator.
    """

    def __init__(self, origins: Sequence[str], new: Callable[[], T]) -> None:
        self._origins = tuple(origins)
        self._new = new
        #: Origins whose counts were partly missing at the last refresh, leaving the sum incomplete.
        self.incomplete: set[str] = set()
        self._reset()

    def _reset(self) -> None:
        self.tally = self._new()
        # Per-origin bitmaps of the dots that have been added, and of any subtracted since.
        self._added = {origin: bytearray() for origin in self._origins}
        self._subtracted = {origin: bytearray() for origin in self._origins}
        self._batch: list[_Split] = []

    def refresh(self, store: CounterStore) -> None:
        """Update the sum from the replica. Check ``incomplete`` before you rely on it."""
        with self._batching():
            for _ in range(TRIES):
                self.incomplete.clear()
                tally_at_start = self.tally
                for origin in self._origins:
                    self._refresh(store, origin)
                self._add_batch()

                # A reset replaces the tally, and so discards the origins that were already summed.
                was_reset = self.tally is not tally_at_start
                if not was_reset:
                    return

            # Every try was interrupted by a reset.
            self.incomplete.update(self._origins)

    def read(self, store: CounterStore) -> ReplicaJobStatus:
        """Update the sum, and return the replica's status for exactly the splits in that sum.

        Raises UnreadableCounts if the replica has lost some counts or keeps being compacted.
        """
        for _ in range(TRIES):
            self.refresh(store)
            if self.incomplete:
                raise UnreadableCounts(
                    "This replica has lost some of the job's counts. Run `fab read-repair` and try "
                    "again."
                )
            status, dots, _ = store.snapshot(self._origins)
            if self.refresh_to(store, dots):
                return status
        raise UnreadableCounts("The job's counts kept changing while they were read. Try again.")

    def refresh_to(self, store: CounterStore, dots: Mapping[str, DotSets]) -> bool:
        """Make the sum cover exactly the splits in ``dots``, ignoring any that arrived later.

        Returns False if that is no longer possible, because the replica has lost some of these
        splits or compacted them together with later ones.
        """
        for from_scratch in (False, True):
            self._catch_up_all(store, dots, from_scratch=from_scratch)
            if all(self._matches(origin, dots[origin]) for origin in self._origins):
                return True
            self._reset()
        return False

    def _catch_up_all(
        self, store: CounterStore, dots: Mapping[str, DotSets], *, from_scratch: bool
    ) -> None:
        with self._batching():
            for origin in self._origins:
                if from_scratch or not self._covers(origin, dots[origin]):
                    self._restart_from_base(store, origin)
                self._catch_up(store, origin, dots[origin])
            self._add_batch()

    @contextmanager
    def _batching(self) -> Iterator[None]:
        self._batch.clear()  # discard leftovers from a failed refresh
        # Large batches are added in a second thread while the next batch is fetched.
        self._adding = BackgroundCall("sum")
        with closing(self._adding):
            yield

    def _summed(self, origin: str) -> bytes:
        """Return a bitmap of the origin's splits whose counts are in the sum now."""
        return bitmap.difference(self._added[origin], self._subtracted[origin])

    def _matches(self, origin: str, dots: DotSets) -> bool:
        return bitmap.trimmed(self._summed(origin)) == bitmap.trimmed(dots.live)

    def _refresh(self, store: CounterStore, origin: str) -> None:
        """Bring one origin's part of the sum up to date, or add the origin to ``incomplete``."""
        for _ in range(TRIES):
            dots = store.dot_sets(origin)
            if not self._covers(origin, dots):
                dots = self._restart_from_base(store, origin)
            if self._catch_up(store, origin, dots):
                return

            # Some deltas were gone. Another try only helps if they were compacted, not lost.
            self._add_batch()
            was_compacted = store.dot_sets(origin).base != dots.base
            if not was_compacted:
                break
        self.incomplete.add(origin)

    def _catch_up(self, store: CounterStore, origin: str, dots: DotSets) -> bool:
        """Add new splits to the sum and subtract retracted ones.

        Returns False if the replica did not have the counts for all of these splits.
        """
        to_add = bitmap.difference(dots.live, self._added[origin])
        to_subtract = bitmap.intersection([dots.retracted, self._summed(origin)])

        added = self._add(store, origin, list(bitmap.members(to_add)))
        subtracted = self._subtract(store, origin, list(bitmap.members(to_subtract)))
        return added == bitmap.count(to_add) and subtracted == bitmap.count(to_subtract)

    def _add(self, store: CounterStore, origin: str, seqs: list[int]) -> int:
        """Fetch splits and queue them to be added. Return how many of them the replica had."""
        fetched = 0
        for deltas in batches(seqs, partial(store.deltas, origin)):
            self._batch += [_Split(origin, seq, delta) for seq, delta in deltas]
            fetched += len(deltas)

            batch_bytes = sum(len(split.delta) for split in self._batch)
            if batch_bytes >= BATCH_BYTES or len(self._batch) >= BATCH_DOTS:
                self._start_adding(self._batch)
                self._batch = []
        return fetched

    def _subtract(self, store: CounterStore, origin: str, seqs: list[int]) -> int:
        """Subtract splits from the sum, and return how many of them the replica had."""
        fetched = 0
        for deltas in batches(seqs, partial(store.contents, origin)):
            self._adding.wait()  # only one thread at a time may change the tally
            for seq, delta in deltas:
                self.tally.subtract(delta)
                bitmap.add(self._subtracted[origin], seq)
            fetched += len(deltas)
        return fetched

    def _start_adding(self, batch: list[_Split]) -> None:
        """Check a batch, and have the background thread add it to the sum."""

        def check_and_add() -> None:
            add = self._prepare(batch)
            add()

        if self._adding.is_running():
            # The background thread is still busy, so use the wait to check the batch here.
            add = self._prepare(batch)
            self._adding.run(add)
        else:
            self._adding.run(check_and_add)

    def _add_batch(self) -> None:
        add = self._prepare(self._batch)
        self._adding.wait()
        add()

    def _prepare(self, batch: list[_Split]) -> Callable[[], None]:
        """Check a batch, and return a function that adds it to the sum."""
        add_counts = self.tally.prepare(*(split.delta for split in batch))

        def add() -> None:
            add_counts()
            for split in batch:
                bitmap.add(self._added[split.origin], split.seq)
            batch.clear()

        return add

    def _covers(self, origin: str, dots: DotSets) -> bool:
        """Return True if the running sum is consistent with an origin's base.

        The splits in ``dots.excluded`` must not be in the sum, and all other compacted splits must
        be included. Nor may the sum include a retracted split that the replica has lost, because
        its counts can no longer be subtracted and nothing will count it again.
        """
        added = self._added[origin]
        summed_in_base = bitmap.difference(dots.in_base, dots.excluded)
        if not bitmap.is_subset(summed_in_base, added):
            return False

        retracted_without_counts = bitmap.difference(dots.retracted, dots.applied)
        cannot_be_subtracted = bitmap.union([dots.excluded, retracted_without_counts])
        return not any(bitmap.intersection([self._summed(origin), cannot_be_subtracted]))

    def _restart_from_base(self, store: CounterStore, origin: str) -> DotSets:
        """Start an origin's part of the sum again from its base.

        Returns the dots that go with that base, which may be newer than the caller's dots.
        """
        self._adding.wait()
        if any(self._added[origin]):
            self._reset()  # the base would count the splits in the sum a second time

        dots, has_base = self._add_base(store, origin)
        if has_base:
            self._added[origin] = bytearray(dots.in_base)
            self._subtracted[origin] = bytearray(dots.excluded)
        return dots

    def _add_base(self, store: CounterStore, origin: str) -> tuple[DotSets, bool]:
        """Add an origin's base to the sum. Return its dots, and whether there was a base."""
        dots, base = store.base(origin)
        if base is not None:
            self.tally.add(base)
        return dots, base is not None


class View(RunningSum[Tally]):
    """The merged counts for one job on one replica."""

    def __init__(self, origins: Sequence[str]) -> None:
        super().__init__(origins, new_tally)


class WordsView(RunningSum[Lookup]):
    """The merged counts for a selection of words.

    This reads only part of the compacted counts, so it cannot verify their checksums.
    """

    def __init__(self, origins: Sequence[str], words: Sequence[str]) -> None:
        super().__init__(origins, partial(Lookup, words))

    def _add_base(self, store: CounterStore, origin: str) -> tuple[DotSets, bool]:
        """Add the selected words from an origin's base, reading as little of the base as possible.

        Returns the origin's dots, and whether there was a base.
        """
        dots = store.dot_sets(origin)
        size = store.base_bytes(origin)
        if not size:
            return super()._add_base(store, origin)

        with suppress(DeltaError):
            self.tally.add_parts(size, partial(store.base_part, origin))
            is_same_base = store.dot_sets(origin).base == dots.base
            if is_same_base:
                return dots, True

        # The base changed between reads, so the sum may mix two bases. Fetch the whole base.
        self._reset()
        return super()._add_base(store, origin)
