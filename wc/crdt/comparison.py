"""One comparison of a job's replicas, from which every report about them is derived.

A `Comparison` has a `Reading` of each replica, or the reason why there is none. Readings are
combined as sets, and only then counted, so that overlapping replies cannot inflate a figure:

    >>> def holding(*seqs):
    ...     return Holding(applied=Splits({"h1": bitmap.from_members(seqs)}))
    >>> replicas = Comparison({"a": Reading(holding(1, 2)), "b": Reading(holding(2, 3, 4))})
    >>> len(replicas.union), len(replicas.missing["a"]), len(replicas.missing["b"])
    (4, 2, 1)
"""

from __future__ import annotations

import base64
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from wc.crdt import bitmap


@dataclass(frozen=True)
class Splits:
    """A set of splits, with a bitmap for each origin (a host that queues splits)."""

    bitmaps: Mapping[str, bytes] = field(default_factory=dict)

    @classmethod
    def decode(cls, dots: Mapping[str, str], kind: str = "") -> Splits:
        """Read one kind of bitmap from the `dots` of a JobFacts (wc/protocol/host_state.py)."""
        bitmaps = {}
        for key, encoded in dots.items():
            origin, _, key_kind = key.partition("/")
            if encoded and key_kind == kind:
                bitmaps[origin] = zlib.decompress(base64.b64decode(encoded))
        return cls(bitmaps)

    def of(self, origin: str) -> bytes:
        return bitmap.trimmed(self.bitmaps.get(origin, b""))

    def only(self, origins: Iterable[str]) -> Splits:
        return Splits({origin: self.of(origin) for origin in origins})

    def __or__(self, other: Splits) -> Splits:
        origins = {*self.bitmaps, *other.bitmaps}
        return Splits({name: bitmap.union([self.of(name), other.of(name)]) for name in origins})

    def __sub__(self, other: Splits) -> Splits:
        origins = self.bitmaps
        return Splits({name: bitmap.difference(self.of(name), other.of(name)) for name in origins})

    def __and__(self, other: Splits) -> Splits:
        return self - (self - other)

    def __len__(self) -> int:
        return sum(map(bitmap.count, self.bitmaps.values()))


@dataclass(frozen=True)
class Holding:
    """The splits and retractions that a replica has, or lacks. These are the CRDT's P and N."""

    applied: Splits = Splits()
    retracted: Splits = Splits()

    @classmethod
    def decode(cls, dots: Mapping[str, str]) -> Holding:
        applied = Splits.decode(dots) - Splits.decode(dots, "unapplied")
        return cls(applied, Splits.decode(dots, "retracted"))

    @property
    def live(self) -> Splits:
        """The splits that make up the counts: applied, and not retracted."""
        return self.applied - self.retracted

    @property
    def settled(self) -> Splits:
        """The splits that need no more counting: applied, or retracted."""
        return self.applied | self.retracted

    def only(self, origins: Collection[str]) -> Holding:
        return Holding(self.applied.only(origins), self.retracted.only(origins))

    def __or__(self, other: Holding) -> Holding:
        return Holding(self.applied | other.applied, self.retracted | other.retracted)

    def __sub__(self, other: Holding) -> Holding:
        return Holding(self.applied - other.applied, self.retracted - other.retracted)

    def __and__(self, other: Holding) -> Holding:
        return self - (self - other)

    def __len__(self) -> int:
        """The number of splits plus the number of retractions."""
        return len(self.applied) + len(self.retracted)


def merged(holdings: Iterable[Holding]) -> Holding:
    """Return what a replica would have after receiving all of these."""
    union = Holding()
    for holding in holdings:
        union |= holding
    return union


@dataclass(frozen=True)
class Reading:
    """What one replica had when it was read."""

    holding: Holding
    earlier: Holding | None = None
    """What the replica had a moment before, if it was read twice."""
    digests: Mapping[str, str] = field(default_factory=dict)
    """A checksum of the counts from each origin."""
    twice: Splits = Splits()
    """The splits that were counted more than once, which only a student's solution can do."""
    cut_off_from: Collection[str] = ()
    """The hosts whose workers cannot reach the replica."""


@dataclass(frozen=True)
class Comparison:
    """What each of a job's replicas holds. ``unread`` says why the others could not be read."""

    readings: Mapping[str, Reading] = field(default_factory=dict)
    unread: Mapping[str, str] = field(default_factory=dict)

    @cached_property
    def union(self) -> Holding:
        """Everything that any of the replicas has."""
        return merged(reading.holding for reading in self.readings.values())

    @cached_property
    def due(self) -> Holding:
        """Everything that has had time to reach all of the replicas."""
        return merged(
            reading.holding if reading.earlier is None else reading.earlier
            for reading in self.readings.values()
        )

    @cached_property
    def missing(self) -> dict[str, Holding]:
        """What each replica lacks, apart from anything that may still be on its way.

        Replicas are not read at the same moment, so one can seem to be behind just because it was
        read first. However, nothing is on its way from a host that cannot reach the replica.
        """
        return {
            name: (self.due | self.union.only(reading.cut_off_from)) - reading.holding
            for name, reading in self.readings.items()
        }

    @property
    def missing_counts(self) -> dict[str, int]:
        """How many splits and retractions each replica is missing."""
        return {name: len(missing) for name, missing in self.missing.items()}

    def lacking(self, replica: str) -> Holding:
        """Return what only the other replicas have, whether or not it is on its way."""
        return self.union - self.readings[replica].holding

    @property
    def lost(self) -> Splits:
        """The splits that should be on every replica, but are on none. Empty if any is unread."""
        return Splits() if self.unread else self.due.applied - self.union.settled

    @property
    def disputed_origins(self) -> list[str]:
        """The origins for which two replicas have the same splits, but different counts."""
        digests_by_splits = defaultdict(set)
        for reading in self.readings.values():
            holding = reading.holding
            for origin, digest in reading.digests.items():
                splits = (holding.applied.of(origin), holding.retracted.of(origin))
                digests_by_splits[origin, splits].add(digest)

        disputes = [key for key, digests in digests_by_splits.items() if len(digests) > 1]
        return sorted({origin for origin, _ in disputes})
