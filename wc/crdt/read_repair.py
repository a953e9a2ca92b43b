"""Read repair, which compares the replicas and copies the dots that they are missing.

For each origin, repair reads every replica's bitmaps, and then copies up to three things:

1. A base, if a replica lacks dots that the others have already compacted.
2. The delta of every other dot that is missing from P. Each delta is fetched only once.
3. The dots that are missing from N.

The cost therefore depends on how much the replicas differ, not on the size of the job. Every write
is an idempotent merge, so repair can be interrupted, or run alongside commits and other repairs.

A source can also be a state file (file_replica.py), so this is how backups and saved results are
restored too.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field

from faultline_common.token_bucket import TokenBucket
from faultline_common.wording import plural
from wc import hold_points
from wc.crdt import bitmap
from wc.crdt.batching import BATCH_BYTES, batches
from wc.crdt.damaged_counts import verified_base, verified_deltas
from wc.crdt.dot_sets import DotSets
from wc.crdt.metadata_repair import copy_metadata
from wc.crdt.replicated_counter import AnyCounter
from wc.crdt.store import CounterStore
from wc.errors import Unavailable

log = logging.getLogger(__name__)

#: One origin's dots on each reachable replica, by replica name.
Held = dict[str, DotSets]


@dataclass
class Report:
    """The result of a repair.

    - ``reached``: the names of the replicas that took part.
    - ``compared``: the number of splits compared.
    - ``missing``, ``copied``: the numbers of missing and copied splits, summed over all replicas. A
      split and its retraction are counted separately.
    - ``dropped``: the number of missing splits postponed because of the rate limit.
    - ``bytes``: the number of bytes fetched.
    - ``lost``: the number of splits that a replica listed even though their counts were gone.
    - ``disputed``: the splits with conflicting counts, as ORIGIN/seq.
    - ``disputed_bases``: the origins whose bases differ between replicas.
    - ``copies``: the copied splits by (source, replica). The source "" is this host's archive.
    """

    reached: set[str] = field(default_factory=set)
    compared: int = 0
    missing: int = 0
    copied: int = 0
    dropped: int = 0
    bytes: int = 0
    lost: int = 0
    disputed: list[str] = field(default_factory=list)
    disputed_bases: list[str] = field(default_factory=list)
    copies: Counter[tuple[str, str]] = field(default_factory=Counter)

    def add_copied(self, by_replica: dict[str, int], source: str = "") -> None:
        self.copies.update({(source, name): n for name, n in by_replica.items() if n})
        self.copied += sum(by_replica.values())


@dataclass
class Repairer:
    """A read repair of some of a counter's origins.

    ``sources`` and ``targets`` are replica names, and default to all replicas. ``bucket`` limits
    the rate of copying. If ``copies`` is False, missing dots are neither copied nor reported.
    ``audits`` makes the search for lost counts exact, at the cost of listing the targets' deltas.
    """

    counter: AnyCounter
    origins: Sequence[str]
    _: KW_ONLY
    sources: Sequence[str] | None = None
    targets: Sequence[str] | None = None
    bucket: TokenBucket | None = None
    copies: bool = True
    audits: bool = False

    def __post_init__(self) -> None:
        self._stores = self.counter.stores
        self._sources = set(self._stores if self.sources is None else self.sources)
        self._targets = set(self._stores if self.targets is None else self.targets)
        self._everyone = self._sources | self._targets
        self._report = Report()  # of the current run

    def run(
        self, *, check: bool = False, dots: Mapping[str, Mapping[str, DotSets]] | None = None
    ) -> Report:
        """Compare the reachable replicas and, unless ``check`` is true, copy the missing dots.

        A caller that has already read the replicas can pass their ``dots``, by replica and origin.
        """
        self._report = Report()
        self._find_lost(check)
        for origin in self.origins:
            if dots is None:
                held = self.counter.dot_sets(origin, self._everyone)
            else:
                held = {name: dots[name][origin] for name in dots.keys() & self._everyone}
            self._repair_origin(origin, held, check)
        if not check:
            copy_metadata(self.counter, self.origins, self._everyone, self._targets)
        return self._report

    def _repair_origin(self, origin: str, held: Held, check: bool) -> None:
        self._report.reached.update(held)
        self._report.compared += bitmap.count(bitmap.union([h.applied for h in held.values()]))
        missing = [*self._lacks(held, "applied").values(), *self._lacks(held, "retracted").values()]
        if not any(missing):
            self._report_disputes(origin, held, check)
        elif self.copies:
            self._report.missing += sum(map(len, missing))
            if not check:
                hold_points.at("before-copy")
                if self._copy_bases(origin, held):
                    held = self.counter.dot_sets(origin, self._everyone)
                self._copy_deltas(origin, held)
                self._copy_retractions(origin, held)

    def _lacks(self, held: Held, side: str) -> dict[str, set[int]]:
        """Return the "applied" or "retracted" dots that each target lacks and a source has."""
        offered = bitmap.union([getattr(held[n], side) for n in held if n in self._sources])
        return {
            name: set(bitmap.members(bitmap.difference(offered, getattr(dots, side))))
            for name, dots in held.items()
            if name in self._targets
        }

    # Step 1: dots that only exist as part of a base.

    def _copy_bases(self, origin: str, held: Held) -> bool:
        """Copy the longest base to each target that needs it. Return True if any accepted it."""
        changed = False
        sources = sorted(held.keys() & self._sources)
        for target, lacks in self._lacks(held, "applied").items():
            compacted = lacks.difference(*(held[s].available_deltas(lacks) for s in sources))
            if not self._allowed():
                self._report.dropped += len(compacted)
            elif compacted:
                source = max(sources, key=lambda name: held[name].through)
                changed |= self._copy_base(origin, source, target)
        return changed

    def _copy_base(self, origin: str, source: str, target: str) -> bool:
        """Copy a base, and return True if the target accepted it."""
        with suppress(Unavailable):  # the next repair tries again
            dots, base = verified_base(self.counter.source(source), origin)
            if base is None:
                return False
            self._moved(len(base))

            # The base may include dots that only the target has retracted.
            before = self._stores[target].dot_sets(origin)
            retracted = before.retracted_in(dots.through, dots.excluded)
            negatives = self._negatives(origin, retracted)
            if len(negatives) < len(retracted):
                return False  # another host's archive may have the rest

            if self._stores[target].rebase(origin, base, *dots.base, negatives.items()):
                in_base = DotSets(applied=bitmap.bits_up_to(dots.through), retracted=dots.excluded)
                self._report.add_copied({target: in_base.missing_from(before)}, source)
                return True
        return False

    # Step 2: dots whose deltas are still available.

    def _copy_deltas(self, origin: str, held: Held) -> None:
        lacks = self._lacks(held, "applied")
        missing: set[int] = set().union(*lacks.values())
        for source in sorted(held.keys() & self._sources):
            seqs = sorted(held[source].available_deltas(missing))
            missing.difference_update(seqs)
            with suppress(Unavailable):  # the next repair copies the rest
                missing |= self._copy(origin, source, seqs, lacks)
        if missing and self._allowed():  # a target could not accept the base
            self._apply(origin, "", self.counter.archive.get(origin, sorted(missing)), lacks)

    def _copy(
        self, origin: str, source: str, seqs: list[int], lacks: dict[str, set[int]]
    ) -> set[int]:
        """Copy deltas from one source, and return the dots that it turned out not to have."""
        postponed = set(seqs)
        not_copied = set(seqs)

        def fetch(batch: list[int]) -> list[bytes | None]:
            postponed.difference_update(batch)
            return verified_deltas(self.counter.source(source), origin, batch)

        for deltas in batches(seqs, fetch, self._allowed):
            self._apply(origin, source, dict(deltas), lacks)
            not_copied.difference_update(seq for seq, _ in deltas)
        self._report.dropped += sum(len(lacked & postponed) for lacked in lacks.values())
        return not_copied - postponed

    def _apply(
        self, origin: str, source: str, deltas: dict[int, bytes], lacks: dict[str, set[int]]
    ) -> None:
        def write(target: str) -> int:
            missing = [(seq, delta) for seq, delta in deltas.items() if seq in lacks[target]]
            return sum(self._stores[target].apply(origin, missing)) if missing else 0

        self._moved(sum(map(len, deltas.values())))
        hold_points.at("before-apply")
        self._report.add_copied(self.counter.ask_each(write, lacks), source)

    # Step 3: retractions.

    def _copy_retractions(self, origin: str, held: Held) -> None:
        lacks = self._lacks(held, "retracted")
        if not any(lacks.values()) or not self._allowed():
            self._report.dropped += sum(map(len, lacks.values()))
            return
        compacted = {name: {s for s in lacks[name] if s <= held[name].through} for name in lacks}
        without_negative: set[int] = set().union(*compacted.values())

        def fetch(batch: list[int]) -> list[bytes]:
            negatives = self._negatives(origin, [seq for seq in batch if seq in without_negative])
            without_negative.difference_update(negatives)
            return [negatives.get(seq, b"") for seq in batch]

        for retractions in batches(sorted(set().union(*lacks.values())), fetch):
            self._retract(origin, dict(retractions), lacks, held)
        for target, seqs in compacted.items():
            self._copy_base_without(seqs & without_negative, origin, target, held)

    def _retract(
        self, origin: str, negatives: dict[int, bytes], lacks: dict[str, set[int]], held: Held
    ) -> None:
        def write(target: str) -> list[int]:
            pairs = [(seq, delta) for seq, delta in negatives.items() if seq in lacks[target]]
            results = self._stores[target].retract(origin, pairs) if pairs else []
            return [seq for (seq, _), result in zip(pairs, results, strict=True) if result == 1]

        sources = sorted(held.keys() & self._sources)
        for target, written in self.counter.ask_each(write, lacks).items():
            for seq in written:
                source = next(s for s in sources if bitmap.contains(held[s].retracted, seq))
                self._report.add_copied({target: 1}, source)

    def _copy_base_without(self, seqs: set[int], origin: str, target: str, held: Held) -> None:
        """Retract dots whose deltas this host cannot find, by copying a base that excludes them."""
        for source in sorted(held.keys() & self._sources):
            excludes_some = any(bitmap.contains(held[source].excluded, seq) for seq in seqs)
            is_long_enough = held[source].through >= held[target].through
            if excludes_some and is_long_enough and self._copy_base(origin, source, target):
                return

    def _negatives(self, origin: str, seqs: list[int]) -> dict[int, bytes]:
        """Fetch the deltas that a target needs in order to subtract these dots from a base."""
        deltas = self.counter.find_deltas(origin, seqs)
        self._moved(sum(map(len, deltas.values())))
        return deltas

    # Damage: counts that are lost, or that differ between replicas.

    def _find_lost(self, check: bool) -> None:
        """Find dots that a target lists without having their counts, and treat them as missing."""
        for name, lost_by_origin in self.counter.ask_all(self._count_lost, self._targets).items():
            for origin, lost in lost_by_origin.items():
                if lost:
                    self._report.lost += lost if check else self._recheck(origin, [name])
        self._report.missing += self._report.lost if check else 0

    def _count_lost(self, store: CounterStore) -> dict[str, int]:
        lost = {name: origin.lost for name, origin in store.status(self.origins).origins.items()}
        if self.audits:
            return {origin: max(lost[origin], store.lost_deltas(origin)) for origin in lost}
        return lost

    def _recheck(self, origin: str, names: Iterable[str]) -> int:
        """Make these replicas drop the dots whose counts they have lost, and return how many."""
        targets = self._targets.intersection(names)
        lost = self.counter.ask_all(lambda store: store.recheck(origin), targets)
        for name, count in lost.items():
            if count:
                job, splits = self._stores[name].job, plural(count, "split")
                log.warning("%s: %s lost the counts for %s from %s", job, name, splits, origin)
        return sum(lost.values())

    def _report_disputes(self, origin: str, held: Held, check: bool) -> None:
        """Report the dots whose deltas differ between replicas that hold the same dots.

        A split should always produce the same delta, so a dispute means a bug or corruption. There
        is no way to tell which delta is right, so the caller must unapply the dot and count it
        again. That is impossible once the dot is compacted, and the whole job must then be rerun.
        """
        seqs, is_unexplained = self._find_disputed(origin, held)
        if is_unexplained and not check:  # a replica may just have lost the key with its digest
            self._report.lost += self._recheck(origin, held)
            seqs, is_unexplained = self._find_disputed(origin, held)
        self._report.disputed += (f"{origin}/{seq}" for seq in seqs)
        if is_unexplained and any(dots.through for dots in held.values()):
            self._report.disputed_bases.append(origin)

    def _find_disputed(self, origin: str, held: Held) -> tuple[list[int], bool]:
        """Return the disputed dots that are not compacted, and whether a dispute is unexplained.

        Mismatched digests reveal a dispute, and the deltas' checksums identify the dots involved.
        If they identify none, either a digest is wrong or the dot has already been compacted.
        """
        statuses = self.counter.read_all(lambda store: store.status([origin]), held).values()
        if len({s.digest for s in statuses}) < 2 or any(s.lost for s in statuses):
            return [], False
        through = max(dots.through for dots in held.values())
        common = bitmap.intersection([dots.applied for dots in held.values()])
        seqs = [seq for seq in bitmap.members(common) if seq > through]
        answers = self.counter.read_all(lambda store: store.checksums(origin, seqs), held).values()
        disputed = [
            seq
            for seq, *sums in zip(seqs, *answers, strict=True)
            if len({checksum for checksum in sums if checksum}) > 1
        ]
        if disputed:
            return disputed, False
        # The digests could also differ because of a concurrent commit or retraction.
        states = {
            (dots.applied.rstrip(b"\0"), dots.retracted.rstrip(b"\0"))
            for dots in (*held.values(), *self.counter.dot_sets(origin, held).values())
        }
        return [], len(states) == 1

    # The rate limit.

    def _allowed(self) -> int:
        """Return how many bytes can be copied now, or 0 if the rate limit has been reached."""
        return BATCH_BYTES if self.bucket is None else self.bucket.left()

    def _moved(self, count: int) -> None:
        self._report.bytes += count
        if self.bucket is not None:
            self.bucket.take(count)
