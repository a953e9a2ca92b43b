"""The sets of dots on a replica, and the digests that summarize them."""

from __future__ import annotations

import base64
import zlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha1

from wc.counts import delta
from wc.crdt import bitmap
from wc.crdt.status import NO_DIGEST


@dataclass(frozen=True)
class DotSets:
    """The dots that one replica has from one origin.

    - ``applied``, ``retracted``: P and N, as bitmaps of sequence numbers.
    - ``through``: the base covers dots 1 to ``through``. It is 0 if there is no base.
    - ``excluded``: a bitmap of the retracted dots whose counts were left out of the base.
    - ``base_digest``: the digest of all the dots that the base covers, excluded or not.
    """

    applied: bytes = b""
    retracted: bytes = b""
    excluded: bytes = b""
    through: int = 0
    base_digest: str = NO_DIGEST

    @property
    def live(self) -> bytes:
        """A bitmap of the splits that make up the result: applied, and not retracted."""
        return bitmap.difference(self.applied, self.retracted)

    @property
    def settled(self) -> bytes:
        """A bitmap of the splits that need no more counting: applied, or retracted."""
        return bitmap.union([self.applied, self.retracted])

    @property
    def in_base(self) -> bytes:
        """A bitmap of the splits that the base covers, whether they are excluded or not."""
        return bitmap.bits_up_to(self.through)

    @property
    def base(self) -> tuple[int, bytes, str]:
        """A key for checking whether two replicas have the same compacted counts."""
        return self.through, self.excluded, self.base_digest

    def has_base(self, through: int, excluded: bytes) -> bool:
        """Return True if the base covers exactly dots 1 to ``through``, without ``excluded``."""
        is_same_range = self.through == through
        return is_same_range and bitmap.trimmed(self.excluded) == bitmap.trimmed(excluded)

    def missing_from(self, other: DotSets) -> int:
        """Count the entries of P and N that ``other`` lacks."""
        applied = bitmap.difference(self.applied, other.applied)
        retracted = bitmap.difference(self.retracted, other.retracted)
        return bitmap.count(applied) + bitmap.count(retracted)

    def available_deltas(self, seqs: Iterable[int]) -> set[int]:
        """Return the splits in ``seqs`` that have been applied but not yet compacted."""
        return {seq for seq in seqs if seq > self.through and bitmap.contains(self.applied, seq)}

    def compacted(self, seqs: Iterable[int]) -> set[int]:
        """Return the splits in ``seqs`` that the base covers."""
        return {seq for seq in seqs if seq <= self.through}

    def retracted_in(self, through: int, excluded: bytes) -> list[int]:
        """Return the retracted dots that a base still contains, each of which needs a negative."""
        covered = bitmap.truncated(self.retracted, through)
        return list(bitmap.members(bitmap.difference(covered, excluded)))


def encode(origins: Mapping[str, DotSets]) -> dict[str, str]:
    """Encode a replica's splits for the controller (see JobFacts in wc/protocol/host_state.py)."""
    bitmaps = {origin: dots.settled for origin, dots in origins.items()}
    for origin, dots in origins.items():
        if dots.retracted:
            bitmaps[f"{origin}/retracted"] = dots.retracted
        if not bitmap.is_subset(dots.retracted, dots.applied):
            bitmaps[f"{origin}/unapplied"] = bitmap.difference(dots.retracted, dots.applied)
    return {key: base64.b64encode(zlib.compress(bits, 1)).decode() for key, bits in bitmaps.items()}


def foldable(replicas: Collection[DotSets]) -> tuple[int, bytes]:
    """Work out which splits are safe to compact, and return ``(through, excluded)``.

    Splits 1 to ``through`` can be compacted. ``excluded`` is a bitmap of the splits in that range
    that every replica has retracted. Their counts can be discarded.
    """
    applied_everywhere = bitmap.intersection([dots.applied for dots in replicas])
    through = bitmap.prefix(applied_everywhere)

    first_blocked = next(bitmap.members(_blocked_by_retractions(replicas)), None)
    if first_blocked is not None:
        through = min(through, first_blocked - 1)

    retracted_everywhere = bitmap.intersection([dots.retracted for dots in replicas])
    excluded = bitmap.truncated(retracted_everywhere, through)
    return through, excluded


def _blocked_by_retractions(replicas: Collection[DotSets]) -> bytes:
    """Return a bitmap of the splits that must stay out of a base until all replicas retract them.

    Suppose that h1 retracts a split before receiving its counts, and is then exported to a file.
    The file has no counts to subtract, so it cannot be merged with a base that includes the split.
    """
    retracted_anywhere = bitmap.union([dots.retracted for dots in replicas])
    retracted_everywhere = bitmap.intersection([dots.retracted for dots in replicas])
    partly_retracted = bitmap.difference(retracted_anywhere, retracted_everywhere)

    # Once a split is in a base, it is too late to keep the split out.
    already_compacted = bitmap.union([dots.in_base for dots in replicas])
    return bitmap.difference(partly_retracted, already_compacted)


def dot_digest(origin: str, seq: int, packed: bytes) -> str:
    """Compute an applied split's contribution to the digest. This must match merge.lua."""
    return checksum_digest(origin, seq, delta.checksum(packed))


def checksum_digest(origin: str, seq: int, checksum: bytes) -> str:
    """Like `dot_digest`, given only the checksum of the split's counts."""
    return sha1(f"{origin}/{seq}/".encode() + checksum, usedforsecurity=False).hexdigest()


def mark_digest(origin: str, seq: int) -> str:
    """Compute a retraction's contribution to the digest. This must match merge.lua."""
    return sha1(f"{origin}/{seq}/retracted".encode(), usedforsecurity=False).hexdigest()


def xor(a: str, b: str) -> str:
    """XOR two hex digests and return the result in hex."""
    return f"{int(a, 16) ^ int(b, 16):040x}"
