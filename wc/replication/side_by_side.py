"""Compare a job's replicas side by side.

The comparison shows each replica's digest, how many splits it holds and its count for a sample
word. All three describe the same set of splits, even while workers are committing: the replica is
read once, and the word is then counted in exactly the splits that this reading lists.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from cgroups.common.waiting import attempts
from wc.backends.backend_types import Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import Reading, ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.core import bitmap
from wc.core.flow import host_speed
from wc.core.replies import Side
from wc.counts import kernel
from wc.counts.delta import DeltaError
from wc.crdt.dot_sets import checksum_digest, xor
from wc.crdt.status import NO_DIGEST
from wc.jobs.spec import JobSpec
from wc.replication.word_count import WordCount

#: Skip the word lookup above this size, so that the cost of a repair does not grow with the job.
MAX_LOOKUP_BYTES = 32 << 20
#: How long to wait for a gap between commits, and how often to poll, in seconds.
QUIET_SECONDS, POLL_SECONDS = 0.5, 0.01

#: One reading for each reachable replica, by name.
Readings = Mapping[str, Reading]


class Comparison(NamedTuple):
    """The readings to compare, and the number of newly counted splits that they leave out."""

    readings: Readings
    newer: int = 0


class SideBySide:
    """Reads a job's replicas for comparison, using the same sample word for all of them.

    Unless ``is_shown`` is true, no word is chosen and ``rows`` returns nothing.
    """

    def __init__(self, replicas: ReplicaSet, spec: JobSpec, *, is_shown: bool) -> None:
        self._replicas, self._spec, self._is_shown = replicas, spec, is_shown
        self._word: str | None = None  # the empty word is a valid sample
        self._counts = defaultdict[str, WordCount](lambda: WordCount(self._word or ""))

    def read(self) -> Readings:
        """Read each reachable replica as it is now."""
        for replica in self._replicas.available():
            if self._is_shown and self._word is None:
                with suppress(Unavailable, DeltaError):
                    self._word = self._frequent_word(replica.job(self._spec.name))
        words = [] if self._word is None else [self._word]
        return self._replicas.ask_all(
            lambda replica: replica.job(self._spec.name).read(self._spec.origins, words)
        )

    def compare(self, earlier: Readings) -> Comparison:
        """Read the replicas again, to find out whether they have caught up with ``earlier``.

        A commit reaches the replicas at slightly different times, so this waits briefly for them to
        agree. A busy job may never leave such a gap. In that case, the splits that were counted
        after ``earlier`` and have not reached every replica yet are left out of the comparison.
        """
        for _ in attempts(host_speed.timeout(QUIET_SECONDS), POLL_SECONDS):
            found = self.read()
            if _are_equal(found) or any(reading.status.settled for reading in found.values()):
                return Comparison(found)
        return self._without_newer(found, earlier) or Comparison(found)

    def rows(self, readings: Readings) -> dict[str, Side]:
        """Summarize each reading. The count is None if it is too costly or too late to find."""
        return {
            name: {
                "splits": sum(bitmap.count(dots.live) for dots in reading.dots.values()),
                "word": self._word,
                "count": self._count(name, reading),
                "digest": reading.status.digest,
            }
            for name, reading in readings.items()
            if self._is_shown
        }

    def _without_newer(self, found: Readings, earlier: Readings) -> Comparison | None:
        """Limit the readings to the splits that all replicas have, if that makes them equal.

        Returns None if a replica still lacks a split that any of them had in ``earlier``.
        """
        common, newer = {}, 0
        for origin in self._spec.origins:
            applied = [reading.dots[origin].applied for reading in found.values()]
            common[origin] = bitmap.intersection(applied)
            due = bitmap.union([reading.dots[origin].applied for reading in earlier.values()])
            if any(bitmap.difference(due, common[origin])):
                return None
            newer += bitmap.count(bitmap.union(applied)) - bitmap.count(common[origin])
        among = [self._replicas.by_name[name] for name in found]
        limited = self._replicas.ask_all(lambda r: self._limit(r, found[r.name], common), among)
        is_equal = limited.keys() == found.keys() and _are_equal(limited)
        return Comparison(limited, newer) if is_equal else None

    def _limit(self, replica: Replica, reading: Reading, applied: Mapping[str, bytes]) -> Reading:
        """Return a reading with only the splits in ``applied``, and the digest of those splits."""
        dots, origins = dict(reading.dots), dict(reading.status.origins)
        for origin, kept in applied.items():
            seqs = list(bitmap.members(bitmap.difference(dots[origin].applied, kept)))
            checksums = replica.job(self._spec.name).checksums(origin, seqs)
            digest = origins[origin].digest or NO_DIGEST
            for seq, checksum in zip(seqs, checksums, strict=True):
                digest = xor(digest, checksum_digest(origin, seq, checksum))
            dots[origin] = replace(dots[origin], applied=kept)
            # A replica reports an empty digest for an origin that it has no splits from.
            origins[origin] = replace(origins[origin], digest="" if digest == NO_DIGEST else digest)
        status = replace(reading.status, origins=origins)
        return reading if status == reading.status else Reading(status, dots, None, {})

    def _count(self, replica: str, reading: Reading) -> int | None:
        store, status = self._replicas.by_name[replica].job(self._spec.name), reading.status
        if self._word is None:
            return None if status.applied else 0
        is_published = status.published == status.digest and self._word in reading.published
        with suppress(Unavailable):
            if (
                is_published
                or sum(store.delta_bytes(self._spec.origins).values()) <= MAX_LOOKUP_BYTES
            ):
                return self._counts[replica].of(store, self._spec, reading)
        return None

    def _frequent_word(self, store: ResultStore) -> str | None:
        """Pick a frequent word to use when comparing replicas.

        This is normally the top word in the job's published results. If there are no results yet,
        the word is taken from a host's compacted counts or from its first split.
        """
        top, tally = store.published_top(1), kernel.new_tally()
        for origin in self._spec.origins:
            if not top and store.base_bytes(origin) <= MAX_LOOKUP_BYTES:
                first = store.base(origin)[1] or store.deltas(origin, [1])[0]
                tally.add(*filter(None, [first]))
                top = tally.top(1)
        return top[0][0] if top else None


def _are_equal(readings: Readings) -> bool:
    return len({reading.status.digest for reading in readings.values()}) <= 1
