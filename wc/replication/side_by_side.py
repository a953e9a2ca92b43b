"""Compare a job's replicas, for the tables that `fab read-repair` shows before and after a repair.

The comparison shows each replica's digest, how many splits it holds and its count for a sample
word. All three describe the same set of splits, even while workers are committing: the replica is
read once, and the word is then counted in exactly the splits that this reading lists.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

import msgspec

from faultline_common import host_speed
from faultline_common.waiting import attempts
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ReplicaReading, ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.counts.delta import DeltaError
from wc.counts.tally import tally_of
from wc.crdt import bitmap, dot_sets
from wc.crdt.status import NO_DIGEST
from wc.errors import Unavailable
from wc.jobs.spec import JobSpec
from wc.protocol.replies import Side
from wc.replication.word_count import WordCount

#: Skip the word lookup above this size, so that the cost of a repair does not grow with the job.
MAX_LOOKUP_BYTES = 32 << 20
#: How long to wait for a gap between commits, in seconds.
QUIET_SECONDS = 0.5
#: How often to read the replicas while waiting, in seconds.
POLL_SECONDS = 0.01

#: One reading for each reachable replica, by name.
Readings = Mapping[str, ReplicaReading]


@dataclass(frozen=True)
class Moment:
    """A job's replicas at one point of a repair.

    The summaries are made from the readings, so a verdict that is based on the readings cannot
    contradict the table that the user sees.
    """

    readings: Readings
    summaries: dict[str, Side]
    #: The number of newly counted splits that the readings leave out.
    newer: int = 0

    @property
    def encoded_dots(self) -> dict[str, dict[str, str]]:
        """The splits on each replica, encoded for the controller."""
        return {name: dot_sets.encode(reading.dots) for name, reading in self.readings.items()}


class SideBySide:
    """Reads a job's replicas for comparison, using the same sample word for all of them.

    Unless ``with_word`` is true, no word is chosen, which saves several round trips.
    """

    def __init__(self, replicas: ReplicaSet, spec: JobSpec, *, with_word: bool) -> None:
        self._replicas = replicas
        self._spec = spec
        self._with_word = with_word
        self._word: str | None = None  # the empty word is a valid sample
        self._word_counts: dict[str, WordCount] = {}  # by replica

    def read(self) -> Readings:
        """Read each reachable replica as it is now."""
        if self._with_word and self._word is None:
            self._word = self._choose_word()

        words = [] if self._word is None else [self._word]
        return self._replicas.ask_all(
            lambda replica: self._store(replica).read(self._spec.origins, words)
        )

    def summarize(self, readings: Readings, newer: int = 0) -> Moment:
        """Summarize each reading, which includes counting the sample word in it."""
        summaries = {name: self._summary(name, reading) for name, reading in readings.items()}
        return Moment(readings, summaries, newer)

    def compare(self, earlier: Readings) -> Moment:
        """Read the replicas again, to find out whether they have caught up with ``earlier``.

        A commit reaches the replicas at slightly different times, so this waits briefly for them to
        agree. A busy job may never leave such a gap. In that case, the splits that were counted
        after ``earlier`` and have not reached every replica yet are left out of the comparison.
        """
        for _ in attempts(host_speed.timeout(QUIET_SECONDS), POLL_SECONDS):
            readings = self.read()
            has_finished = any(reading.status.settled for reading in readings.values())
            if has_finished or _have_same_digest(readings):
                return self.summarize(readings)

        return self._without_newer(readings, earlier) or self.summarize(readings)

    def _store(self, replica: Replica) -> ResultStore:
        return replica.job(self._spec.name)

    # Leaving out the splits that are still on their way to some replicas.

    def _without_newer(self, readings: Readings, earlier: Readings) -> Moment | None:
        """Compare the replicas, ignoring new splits that have not reached all of them yet.

        A split is new if no replica had it in ``earlier``. Returns None if the replicas also differ
        in some other way.
        """
        common_splits = {}
        ignored_count = 0
        for origin in self._spec.origins:
            applied = _applied(readings, origin)
            on_all_replicas = bitmap.intersection(applied)
            on_any_replica = bitmap.union(applied)
            old_splits = bitmap.union(_applied(earlier, origin))
            if not bitmap.is_subset(old_splits, on_all_replicas):
                return None

            common_splits[origin] = on_all_replicas
            ignored_count += bitmap.count(on_any_replica) - bitmap.count(on_all_replicas)

        restricted = self._restrict_all(readings, common_splits)
        all_responded = restricted.keys() == readings.keys()
        if all_responded and _have_same_digest(restricted):
            return self.summarize(restricted, newer=ignored_count)
        return None

    def _restrict_all(self, readings: Readings, kept: Mapping[str, bytes]) -> Readings:
        replicas = [self._replicas.by_name[name] for name in readings]
        return self._replicas.ask_all(
            lambda replica: _restrict(self._store(replica), readings[replica.name], kept), replicas
        )

    # The sample word.

    def _summary(self, replica: str, reading: ReplicaReading) -> Side:
        return {
            "splits": sum(bitmap.count(dots.live) for dots in reading.dots.values()),
            "word": self._word,
            "count": self._count_word(replica, reading),
            "digest": reading.status.digest,
            "lost": reading.status.lost,
        }

    def _count_word(self, replica: str, reading: ReplicaReading) -> int | None:
        """Return the sample word's count in a reading, or None if the count is unknown.

        The lookup is skipped for a large job, unless the word's count is already published.
        """
        if self._word is None:
            is_empty = not reading.status.applied
            return 0 if is_empty else None  # an empty replica has a count of 0 for any word

        if replica not in self._word_counts:
            self._word_counts[replica] = WordCount(self._word)
        word_count = self._word_counts[replica]
        store = self._store(self._replicas.by_name[replica])
        has_published_count = reading.status.is_published and self._word in reading.published

        with suppress(Unavailable):
            if has_published_count or self._is_small(store):
                return word_count.of(store, self._spec, reading)
        return None

    def _is_small(self, store: ResultStore) -> bool:
        return sum(store.delta_bytes(self._spec.origins).values()) <= MAX_LOOKUP_BYTES

    def _choose_word(self) -> str | None:
        """Return a frequent word from the first replica that has one."""
        for replica in self._replicas.available():
            with suppress(Unavailable, DeltaError):
                word = self._frequent_word(self._store(replica))
                if word is not None:
                    return word
        return None

    def _frequent_word(self, store: ResultStore) -> str | None:
        """Return the top word of the published results, or else of a sample of the counts."""
        top_words = store.published_top(1) or self._top_of_sample(store)
        if not top_words:
            return None
        word, _ = top_words[0]
        return word

    def _top_of_sample(self, store: ResultStore) -> list[tuple[str, int]]:
        for origin in self._spec.origins:
            sample = _sample_counts(store, origin)
            top_words = tally_of(sample).top(1) if sample else []
            if top_words:
                return top_words
        return []


def _sample_counts(store: ResultStore, origin: str) -> bytes | None:
    """Return an origin's compacted counts or its first split, unless they are too large."""
    if store.base_bytes(origin) > MAX_LOOKUP_BYTES:
        return None

    _, base = store.base(origin)
    if base:
        return base
    (first_split,) = store.deltas(origin, [1])
    return first_split


def _restrict(
    store: ResultStore, reading: ReplicaReading, kept: Mapping[str, bytes]
) -> ReplicaReading:
    """Return a reading with only the splits in ``kept``, which has a bitmap for each origin."""
    dots = dict(reading.dots)
    statuses = dict(reading.status.origins)
    for origin, kept_splits in kept.items():
        left_out = bitmap.difference(dots[origin].applied, kept_splits)
        digest = _digest_without(left_out, statuses[origin].digest, store, origin)
        dots[origin] = replace(dots[origin], applied=kept_splits)
        statuses[origin] = msgspec.structs.replace(statuses[origin], digest=digest)

    status = replace(reading.status, origins=statuses)
    if status == reading.status:
        return reading  # nothing was left out

    # The published counts belong to the full reading, so they no longer apply.
    return ReplicaReading(status, dots, extent=None, published={})


def _digest_without(splits: bytes, digest: str, store: ResultStore, origin: str) -> str:
    """Take a bitmap of splits out of an origin's digest, by XORing them a second time."""
    seqs = list(bitmap.members(splits))
    checksums = store.checksums(origin, seqs)

    # A replica reports an empty digest for an origin that it has no splits from.
    digest = digest or NO_DIGEST
    for seq, checksum in zip(seqs, checksums, strict=True):
        digest = dot_sets.xor(digest, dot_sets.checksum_digest(origin, seq, checksum))
    return "" if digest == NO_DIGEST else digest


def _applied(readings: Readings, origin: str) -> list[bytes]:
    return [reading.dots[origin].applied for reading in readings.values()]


def _have_same_digest(readings: Readings) -> bool:
    return len({reading.status.digest for reading in readings.values()}) <= 1
