"""Present a job in a state file (state_file.py) as a read-only replica.

A file has no merge rules of its own. It answers the same questions as a server (store.py), and read
repair decides what to copy from it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple, NoReturn

from wc.counts import delta
from wc.crdt import bitmap, state_file
from wc.crdt.dot_sets import DotSets, checksum_digest, mark_digest, xor
from wc.crdt.state_file import Location, Record, Seal
from wc.crdt.status import NO_DIGEST, ReplicaJobStatus
from wc.crdt.store import StoredManifest, expanded
from wc.protocol.host_state import OriginFacts
from wc.protocol.job_progress import SplitError


class _StoredDelta(NamedTuple):
    location: Location
    checksum: bytes


@dataclass
class _OriginIndex:
    """What the file has from one origin. Large values stay on disk until they are needed."""

    origin: str
    seal: Seal | None = None
    manifest: Location | None = None
    manifest_revision: int = -1
    base: Location | None = None
    base_dots: DotSets = field(default_factory=DotSets)
    deltas: dict[int, _StoredDelta] = field(default_factory=dict)
    retracted: bytearray = field(default_factory=bytearray)
    dead: dict[int, SplitError] = field(default_factory=dict)

    def add_base(self, location: Location, base: state_file.Base) -> None:
        """Keep the longest base. A file has several if compaction ran during the export."""
        if base.through >= self.base_dots.through:
            self.base = location
            self.base_dots = DotSets(
                through=base.through, excluded=base.excluded, base_digest=base.digest
            )

    @cached_property
    def dots(self) -> DotSets:
        through, excluded, base_digest = self.base_dots.base
        applied = bitmap.union([bitmap.bits_up_to(through), bitmap.from_members(self.deltas)])
        retracted = bitmap.union([self.retracted, excluded])
        return DotSets(applied, retracted, excluded, through, base_digest)

    @cached_property
    def status(self) -> OriginFacts:
        dots = self.dots
        settled = dots.settled
        still_dead = [seq for seq in self.dead if not bitmap.contains(settled, seq)]
        return OriginFacts(
            total=self.seal.total if self.seal else None,
            revision=self.seal.revision if self.seal else 0,
            retracted_total=self.seal.retracted if self.seal else 0,
            copied_revision=self.manifest_revision,
            applied=bitmap.count(dots.applied),
            retracted=bitmap.count(dots.retracted),
            retracted_unapplied=bitmap.count(bitmap.difference(dots.retracted, dots.applied)),
            dead=len(still_dead),
            through=dots.through,
            digest=self._digest(),
        )

    def _digest(self) -> str:
        checksums = {seq: stored.checksum for seq, stored in self.deltas.items()}
        return origin_digest(self.origin, self.dots, checksums)


def origin_digest(origin: str, dots: DotSets, checksums: Mapping[int, bytes]) -> str:
    """Return the digest that a server would report if it had deltas with these ``checksums``."""
    digest = dots.base_digest
    for seq, checksum in checksums.items():
        if seq > dots.through:
            digest = xor(digest, checksum_digest(origin, seq, checksum))
    for seq in bitmap.members(dots.retracted):
        digest = xor(digest, mark_digest(origin, seq))
    return "" if digest == NO_DIGEST else digest  # as an empty server reports it


class FileReplica:
    """One job's counter in an open state file. Call ``add`` with each record before reading it.

    This package does not look inside manifests, so ``revision_of`` must extract their revisions.
    """

    def __init__(
        self,
        reader: state_file.Reader,
        job: str,
        origins: Sequence[str],
        revision_of: Callable[[bytes], int],
    ) -> None:
        self.job = job
        self._reader = reader
        self._origins = {origin: _OriginIndex(origin) for origin in origins}
        self._revision_of = revision_of

    def add(self, location: Location, origin: str, record: Record) -> None:
        """Add one of an origin's records to the index."""
        index = self._origins[origin]
        match record:
            case Seal():
                index.seal = record
            case state_file.ManifestCopy():
                index.manifest = location
                index.manifest_revision = self._revision_of(record.packed)
            case state_file.Base():
                index.add_base(location, record)
            case state_file.Delta():
                index.deltas[record.seq] = _StoredDelta(location, delta.checksum(record.packed))
            case state_file.Negative():  # the delta of a retracted dot
                index.deltas[record.seq] = _StoredDelta(location, delta.checksum(record.packed))
                bitmap.add(index.retracted, record.seq)
            case state_file.RetractedDots():
                index.retracted = bytearray(bitmap.union([index.retracted, record.retracted]))
            case state_file.DeadSplit():
                index.dead[record.seq] = json.loads(record.error)

    # The remaining methods are documented in `CounterStore`.

    def dot_sets(self, origin: str) -> DotSets:
        return self._origins[origin].dots

    def base(self, origin: str) -> tuple[DotSets, bytes | None]:
        index = self._origins[origin]
        base = self._reader.blob(index.base) if index.base else None
        return index.dots, base

    def stored_deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        deltas = self._origins[origin].deltas
        return [self._reader.blob(deltas[seq].location) if seq in deltas else None for seq in seqs]

    def contents(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        return expanded(self.stored_deltas(origin, seqs))

    def checksums(self, origin: str, seqs: Sequence[int]) -> list[bytes]:
        deltas = self._origins[origin].deltas
        return [deltas[seq].checksum if seq in deltas else b"" for seq in seqs]

    def discard(self, *_: object, **__: object) -> NoReturn:
        # The counts were intact when the file was opened, and a file cannot be repaired.
        raise state_file.corrupt("It changed while it was being read")

    def status(self, origins: Sequence[str]) -> ReplicaJobStatus:
        statuses = {origin: self._origins[origin].status for origin in sorted(origins)}
        return ReplicaJobStatus(statuses, stats={}, published="")

    def manifest_copy(self, origin: str) -> StoredManifest | None:
        index = self._origins[origin]
        if index.manifest is None:
            return None
        return StoredManifest(index.manifest_revision, self._reader.blob(index.manifest))

    def dead(self) -> dict[str, SplitError]:
        return {
            f"{origin}/{seq}": error
            for origin, index in self._origins.items()
            for seq, error in index.dead.items()
        }
