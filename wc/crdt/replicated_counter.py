"""One counter on all of its replicas, as seen from one host."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Generic, TypeVar

from wc.counts.compressed import is_damaged
from wc.crdt import bitmap
from wc.crdt.batching import slices
from wc.crdt.delta_archive import Archive
from wc.crdt.dot_sets import DotSets
from wc.crdt.file_replica import FileReplica
from wc.crdt.store import NEEDS_DELTA, CounterStore
from wc.errors import Unavailable

T = TypeVar("T")
Store_co = TypeVar("Store_co", bound=CounterStore, covariant=True)
#: A replica that counts can be read from: a server or a state file.
Source = CounterStore | FileReplica

#: The maximum number of dots to retract per call.
RETRACT_DOTS = 500


class ReplicatedCounter(Generic[Store_co]):
    """Writes to the replicas that it can reach, and leaves the others to read repair.

    ``stores`` has every replica by name, whether it is reachable or not. ``archive`` holds the
    deltas that this host has kept after compaction. State files that are added to ``files`` are
    read like the other replicas, but never written.
    """

    def __init__(self, stores: Mapping[str, Store_co], archive: Archive) -> None:
        self.stores = stores
        self.archive = archive
        self.files: dict[str, FileReplica] = {}

    def apply(self, origin: str, deltas: Mapping[int, bytes]) -> set[str]:
        """Commit deltas, given by sequence number. Return the replicas that acknowledged them."""
        return set(self.ask_all(lambda store: store.apply(origin, deltas.items())))

    def retract(self, origin: str, seqs: Collection[int]) -> dict[str, int]:
        """Retract dots, and return how many of them each replica refused for lack of a delta."""
        retracted = bitmap.from_members(seqs)
        refused = {}
        for name, dots in self.dot_sets(origin).items():
            with suppress(Unavailable):
                results = self._retract_on(name, origin, retracted, dots)
                refused[name] = results.count(NEEDS_DELTA)
        return refused

    def _retract_on(self, name: str, origin: str, retracted: bytes, dots: DotSets) -> list[int]:
        """Add the bitmap ``retracted`` to N on one replica, which currently has ``dots``.

        Returns the results of `CounterStore.retract` for the dots that were missing.
        """
        missing = list(bitmap.members(bitmap.difference(retracted, dots.retracted)))
        results = []
        for seqs in slices(missing, RETRACT_DOTS):
            negatives = self.find_deltas(origin, sorted(dots.compacted(seqs)))
            retractions = [(seq, negatives.get(seq, b"")) for seq in seqs]
            results += self.stores[name].retract(origin, retractions)
        return results

    def unretractable(self, origin: str, seqs: Sequence[int]) -> list[int]:
        """Return the dots in ``seqs`` that are compacted and whose deltas this host cannot find."""
        through = max((dots.through for dots in self.dot_sets(origin).values()), default=0)
        compacted = [seq for seq in seqs if seq <= through]
        deltas = self.find_deltas(origin, compacted)
        return [seq for seq in compacted if seq not in deltas]

    def find_deltas(self, origin: str, seqs: Sequence[int]) -> dict[int, bytes]:
        """Look for intact deltas in the archive and on the replicas, and return the ones found."""
        deltas = _intact(self.archive.get(origin, seqs).items())
        for name in [*self.files, *self.available()]:
            if missing := [seq for seq in seqs if seq not in deltas]:
                with suppress(Unavailable):
                    contents = self.source(name).contents(origin, missing)
                    deltas |= _intact(zip(missing, contents, strict=True))
        return deltas

    def dot_sets(self, origin: str, among: Collection[str] | None = None) -> dict[str, DotSets]:
        """Return an origin's dots on each replica that responds."""
        return self.read_all(lambda source: source.dot_sets(origin), among)

    def source(self, name: str) -> Source:
        """Return the file or server with this name."""
        return self.files[name] if name in self.files else self.stores[name]

    def read_all(self, read: Callable[[Source], T], among: Collection[str] | None) -> dict[str, T]:
        """Like ``ask_all``, but include the files."""
        answers = self.ask_all(read, among)
        for name, file in self.files.items():
            if among is None or name in among:
                answers[name] = read(file)
        return answers

    def ask_all(
        self, work: Callable[[Store_co], T], among: Collection[str] | None = None
    ) -> dict[str, T]:
        """Call ``work`` with each replica's store, or only with the stores named in ``among``."""
        names = [name for name in self.available() if among is None or name in among]
        return self.ask_each(lambda name: work(self.stores[name]), names)

    # A subclass can override these two methods to save time (see wc/backends/replica_set.py).

    def available(self) -> list[str]:
        """Return the names of the replicas that are worth trying."""
        return list(self.stores)

    def ask_each(self, work: Callable[[str], T], names: Collection[str]) -> dict[str, T]:
        """Call ``work`` with each name, and return the results for the replicas that responded.

        A replica that did not respond may still have carried out the call.
        """
        answers = {}
        for name in names:
            with suppress(Unavailable):
                answers[name] = work(name)
        return answers


def _intact(deltas: Iterable[tuple[int, bytes | None]]) -> dict[int, bytes]:
    return {seq: delta for seq, delta in deltas if delta is not None and not is_damaged(delta)}


#: A counter with any kind of store.
AnyCounter = ReplicatedCounter[CounterStore]
