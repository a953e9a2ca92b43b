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
from functools import cached_property

from faultline_common.token_bucket import TokenBucket
from faultline_common.wording import plural
from wc import hold_points
from wc.crdt import bitmap
from wc.crdt.batching import BATCH_BYTES, batches
from wc.crdt.damaged_counts import verified_base, verified_deltas
from wc.crdt.disputes import find_disputes
from wc.crdt.dot_sets import DotSets
from wc.crdt.metadata_repair import copy_metadata
from wc.crdt.replicated_counter import AnyCounter
from wc.crdt.store import NEWLY_RETRACTED, CounterStore
from wc.errors import Unavailable

log = logging.getLogger(__name__)

#: The name under which a report lists this host's archive as a source.
ARCHIVE = ""

#: The sequence numbers of the dots that each target lacks, by the target's name.
Missing = dict[str, set[int]]


@dataclass
class Report:
    """The result of a repair.

    - ``reached``: the names of the replicas that took part.
    - ``compared``: the number of splits compared.
    - ``missing``, ``copied``: the numbers of missing and copied splits, summed over all replicas. A
      split and its retraction are counted separately.
    - ``postponed``: the number of missing splits left for later because of the rate limit.
    - ``bytes``: the number of bytes fetched.
    - ``lost``: how many splits each replica listed even though their counts were gone.
    - ``disputed``: the splits with conflicting counts, as ORIGIN/seq.
    - ``disputed_bases``: the origins whose bases differ between replicas.
    - ``copies``: the copied splits by (source, replica). A source may be ARCHIVE.
    """

    reached: set[str] = field(default_factory=set)
    compared: int = 0
    missing: int = 0
    copied: int = 0
    postponed: int = 0
    bytes: int = 0
    lost: Counter[str] = field(default_factory=Counter)
    disputed: list[str] = field(default_factory=list)
    disputed_bases: list[str] = field(default_factory=list)
    copies: Counter[tuple[str, str]] = field(default_factory=Counter)

    def add_copied(self, source: str, target: str, splits: int) -> None:
        if splits:
            self.copies[source, target] += splits
            self.copied += splits


@dataclass(frozen=True)
class _OriginState:
    """One origin's dots on the replicas that responded, and what the targets among them lack."""

    origin: str
    dots: dict[str, DotSets]  # by replica
    sources: list[str]
    targets: list[str]

    @property
    def split_count(self) -> int:
        """The number of dots that at least one replica has applied."""
        return bitmap.count(bitmap.union([dots.applied for dots in self.dots.values()]))

    @cached_property
    def missing_applied(self) -> Missing:
        """The dots that a source has in P, but a target does not."""
        return self._missing({name: dots.applied for name, dots in self.dots.items()})

    @cached_property
    def missing_retracted(self) -> Missing:
        """The dots that a source has in N, but a target does not."""
        return self._missing({name: dots.retracted for name, dots in self.dots.items()})

    def _missing(self, bitmaps: dict[str, bytes]) -> Missing:
        on_any_source = bitmap.union([bitmaps[source] for source in self.sources])
        return {
            target: set(bitmap.members(bitmap.difference(on_any_source, bitmaps[target])))
            for target in self.targets
        }

    def only_in_bases(self, seqs: set[int]) -> set[int]:
        """Return the dots in ``seqs`` for which no source has a separate delta any more."""
        compacted = set(seqs)
        for source in self.sources:
            compacted -= self.dots[source].available_deltas(seqs)
        return compacted

    def source_of_longest_base(self) -> str:
        return max(self.sources, key=lambda source: self.dots[source].through)

    def source_of_retraction(self, seq: int) -> str:
        """Return the first source that has retracted a dot."""
        return next(
            source for source in self.sources if bitmap.contains(self.dots[source].retracted, seq)
        )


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
        self._participants = self._sources | self._targets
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
                state = self._read_state(origin)
            else:
                replicas = dots.keys() & self._participants
                state = self._state(origin, {name: dots[name][origin] for name in replicas})

            needs_copying = self._compare(state, check)
            if needs_copying:
                hold_points.at("before-copy")
                has_new_base = self._copy_bases(state)
                if has_new_base:
                    state = self._read_state(origin)
                self._copy_deltas(state)
                self._copy_retractions(state)

        if not check:
            copy_metadata(self.counter, self.origins, self._participants, self._targets)
        return self._report

    def _read_state(self, origin: str) -> _OriginState:
        return self._state(origin, self.counter.dot_sets(origin, self._participants))

    def _state(self, origin: str, dots: dict[str, DotSets]) -> _OriginState:
        sources = sorted(dots.keys() & self._sources)
        targets = [name for name in dots if name in self._targets]
        return _OriginState(origin, dots, sources, targets)

    def _compare(self, state: _OriginState, check: bool) -> bool:
        """Report how the replicas differ for one origin. Return True if dots should be copied."""
        self._report.reached.update(state.dots)
        self._report.compared += state.split_count

        missing = _count(state.missing_applied) + _count(state.missing_retracted)
        if not missing:
            self._report_disputes(state, check)
            return False
        if not self.copies:
            return False  # the caller only looks for lost and disputed counts

        self._report.missing += missing
        return not check

    # Step 1: dots that only exist as part of a base.

    def _copy_bases(self, state: _OriginState) -> bool:
        """Copy the longest base to each target that lacks dots which only exist in a base.

        Returns True if any target accepted the base.
        """
        any_accepted = False
        for target, missing_seqs in state.missing_applied.items():
            compacted_seqs = state.only_in_bases(missing_seqs)
            if self._is_rate_limited():
                self._report.postponed += len(compacted_seqs)
            elif compacted_seqs:
                source = state.source_of_longest_base()
                if self._copy_base(state.origin, source, target):
                    any_accepted = True
        return any_accepted

    def _copy_base(self, origin: str, source: str, target: str) -> bool:
        """Copy a base, and return True if the target accepted it."""
        try:
            dots, base = verified_base(self.counter.source(source), origin)
            if base is None:
                return False
            self._note_fetched(len(base))
            return self._install_base(origin, base, dots, source, target)
        except Unavailable:
            return False  # the next repair tries again

    def _install_base(
        self, origin: str, base: bytes, source_dots: DotSets, source: str, target: str
    ) -> bool:
        """Write the source's base to the target, and return True if the target accepted it."""
        through, excluded, digest = source_dots.base
        store = self._stores[target]
        target_dots = store.dot_sets(origin)

        # The target must subtract the dots that it has retracted, so send their deltas along.
        retracted_seqs = target_dots.retracted_in(through, excluded)
        deltas = self._negatives(origin, retracted_seqs)
        if len(deltas) < len(retracted_seqs):
            return False  # another host may find the missing deltas in its own archive

        was_accepted = store.rebase(origin, base, through, excluded, digest, deltas.items())
        if was_accepted:
            dots_in_base = DotSets(applied=source_dots.in_base, retracted=excluded)
            copied_count = dots_in_base.missing_from(target_dots)
            self._report.add_copied(source, target, copied_count)
        return was_accepted

    # Step 2: dots whose deltas are still available.

    def _copy_deltas(self, state: _OriginState) -> None:
        """Copy each missing delta from the first source that has it, or else from the archive."""
        remaining = _union(state.missing_applied)
        for source in state.sources:
            listed_by_source = state.dots[source].available_deltas(remaining)
            remaining -= listed_by_source
            with suppress(Unavailable):  # the next repair retries this source's deltas
                not_found = self._copy_deltas_from(source, sorted(listed_by_source), state)
                remaining |= not_found  # try the next source for these

        # The archive has compacted deltas. A target needs them if it could not accept the base.
        if remaining and not self._is_rate_limited():
            archived = self.counter.archive.get(state.origin, sorted(remaining))
            self._apply(archived, ARCHIVE, state)

    def _copy_deltas_from(self, source: str, seqs: list[int], state: _OriginState) -> set[int]:
        """Copy deltas from one source, and return the dots that it turned out not to have."""
        requested: set[int] = set()
        received: set[int] = set()

        def fetch(batch: list[int]) -> list[bytes | None]:
            requested.update(batch)
            return verified_deltas(self.counter.source(source), state.origin, batch)

        for batch in batches(seqs, fetch, self._allowed_bytes):
            deltas = dict(batch)
            received.update(deltas)
            self._apply(deltas, source, state)

        # The batches stop early at the rate limit, so some dots may not have been requested.
        postponed = set(seqs) - requested
        for missing in state.missing_applied.values():
            self._report.postponed += len(missing & postponed)
        return requested - received

    def _apply(self, deltas: dict[int, bytes], source: str, state: _OriginState) -> None:
        """Write deltas from ``source`` to the targets that lack them."""

        def write(target: str) -> int:
            missing = _select(deltas, state.missing_applied[target])
            if not missing:
                return 0
            are_new = self._stores[target].apply(state.origin, missing.items())
            return are_new.count(True)

        self._note_fetched(sum(map(len, deltas.values())))
        hold_points.at("before-apply")
        for target, copied in self.counter.ask_each(write, state.targets).items():
            self._report.add_copied(source, target, copied)

    # Step 3: retractions.

    def _copy_retractions(self, state: _OriginState) -> None:
        """Copy the missing retractions to each target."""
        missing = state.missing_retracted
        if not any(missing.values()):
            return
        if self._is_rate_limited():
            self._report.postponed += _count(missing)
            return

        # A target can only retract a compacted dot by subtracting the dot's delta from its base.
        compacted_by_target = {
            target: state.dots[target].compacted(seqs) for target, seqs in missing.items()
        }
        without_delta = self._send_retractions(_union(missing), _union(compacted_by_target), state)

        # Where a delta could not be found, fall back to a base that already leaves the dot out.
        for target, compacted_seqs in compacted_by_target.items():
            self._copy_base_without(compacted_seqs & without_delta, target, state)

    def _send_retractions(
        self, seqs: set[int], compacted_seqs: set[int], state: _OriginState
    ) -> set[int]:
        """Retract ``seqs`` on the targets. Dots in ``compacted_seqs`` are sent with their deltas.

        Returns the compacted dots whose deltas could not be found.
        """
        not_found = set(compacted_seqs)

        def fetch(batch: list[int]) -> list[bytes]:
            compacted_in_batch = [seq for seq in batch if seq in compacted_seqs]
            deltas = self._negatives(state.origin, compacted_in_batch)
            not_found.difference_update(deltas)
            return [deltas.get(seq, b"") for seq in batch]  # b"" retracts without a delta

        for batch in batches(sorted(seqs), fetch):
            self._retract(dict(batch), state)
        return not_found

    def _retract(self, negatives: dict[int, bytes], state: _OriginState) -> None:
        """Retract the dots in ``negatives`` on the targets that have not retracted them yet."""

        def retract_on(target: str) -> dict[int, int]:
            missing = _select(negatives, state.missing_retracted[target])
            if not missing:
                return {}
            results = self._stores[target].retract(state.origin, missing.items())
            return dict(zip(missing, results, strict=True))

        results_by_target = self.counter.ask_each(retract_on, state.targets)
        for target, results in results_by_target.items():
            for seq, result in results.items():
                if result == NEWLY_RETRACTED:
                    self._report.add_copied(state.source_of_retraction(seq), target, 1)

    def _copy_base_without(self, seqs: set[int], target: str, state: _OriginState) -> None:
        """Retract dots whose deltas this host cannot find, by copying a base that excludes them."""
        for source in state.sources:
            dots = state.dots[source]
            excludes_some = any(bitmap.contains(dots.excluded, seq) for seq in seqs)
            is_long_enough = dots.through >= state.dots[target].through
            is_suitable = excludes_some and is_long_enough
            if is_suitable and self._copy_base(state.origin, source, target):
                return

    def _negatives(self, origin: str, seqs: list[int]) -> dict[int, bytes]:
        """Fetch the deltas that a target needs in order to subtract these dots from a base."""
        deltas = self.counter.find_deltas(origin, seqs)
        self._note_fetched(sum(map(len, deltas.values())))
        return deltas

    # Damage: counts that are lost, or that differ between replicas.

    def _find_lost(self, check: bool) -> None:
        """Report the lost dots, which a target still lists although their counts are gone.

        Unless ``check`` is true, the target also drops these dots, so that they get copied again.
        """
        counts_by_target = self.counter.ask_all(self._count_lost, self._targets)
        for target, counts_by_origin in counts_by_target.items():
            for origin, lost_count in counts_by_origin.items():
                if check:
                    # The comparison only notices dropped dots, so count these as missing here.
                    self._report.lost[target] += lost_count
                    self._report.missing += lost_count
                elif lost_count:
                    self._drop_lost_dots(origin, [target])

    def _count_lost(self, store: CounterStore) -> dict[str, int]:
        """Return how many dots from each origin a replica lists without having their counts."""
        statuses = store.status(self.origins).origins
        lost = {origin: status.lost for origin, status in statuses.items()}
        if self.audits:
            return {origin: max(lost[origin], store.lost_deltas(origin)) for origin in lost}
        return lost

    def _drop_lost_dots(self, origin: str, replicas: Iterable[str]) -> None:
        """Make these replicas drop the dots whose counts they have lost, and report how many."""
        targets = self._targets.intersection(replicas)
        lost = self.counter.ask_all(lambda store: store.recheck(origin), targets)
        for target, count in lost.items():
            if count:
                job = self._stores[target].job
                splits = plural(count, "split")
                log.warning("%s: %s lost the counts for %s from %s", job, target, splits, origin)
        self._report.lost.update(lost)

    def _report_disputes(self, state: _OriginState, check: bool) -> None:
        """Report the dots whose deltas differ between replicas that hold the same dots."""
        origin = state.origin
        disputes = find_disputes(self.counter, origin, state.dots)
        if disputes.is_unexplained and not check:
            # The deltas agree but the digests differ, so a replica may have lost its digest.
            # Dropping lost dots rebuilds the digests as a side effect.
            self._drop_lost_dots(origin, state.dots)
            disputes = find_disputes(self.counter, origin, state.dots)

        self._report.disputed += [f"{origin}/{seq}" for seq in disputes.seqs]

        # If no separate delta explains the different digests, the bases must be suspected.
        has_base = any(dots.through for dots in state.dots.values())
        if disputes.is_unexplained and has_base:
            self._report.disputed_bases.append(origin)

    # The rate limit.

    def _allowed_bytes(self) -> int:
        """Return how many bytes can be copied now, or 0 if the rate limit has been reached."""
        return BATCH_BYTES if self.bucket is None else self.bucket.left()

    def _is_rate_limited(self) -> bool:
        return not self._allowed_bytes()

    def _note_fetched(self, size: int) -> None:
        self._report.bytes += size
        if self.bucket is not None:
            self.bucket.take(size)


def _count(missing: Missing) -> int:
    """Count the missing dots, once for each target that lacks them."""
    return sum(len(seqs) for seqs in missing.values())


def _union(missing: Missing) -> set[int]:
    """Return the dots that at least one target lacks."""
    return set().union(*missing.values())


def _select(deltas: dict[int, bytes], seqs: set[int]) -> dict[int, bytes]:
    return {seq: delta for seq, delta in deltas.items() if seq in seqs}
