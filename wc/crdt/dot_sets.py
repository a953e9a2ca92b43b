"""Track which of an origin's dots (split IDs) a replica holds, and compute their digests."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from hashlib import sha1

from wc.core import bitmap
from wc.counts import delta
from wc.crdt.status import NO_DIGEST


@dataclass(frozen=True)
class DotSets:
    """The state of one origin's dots (split IDs) on one replica.

    ``applied`` (P) and ``retracted`` (N) are bitmaps. The base is the sum of dots 1..``through``,
    minus the retracted dots in ``excluded``. ``base_digest`` covers that whole range.
    """

    applied: bytes = b""
    retracted: bytes = b""
    excluded: bytes = b""
    through: int = 0
    base_digest: str = NO_DIGEST

    @property
    def base(self) -> tuple[int, bytes, str]:
        """A tuple that identifies the base. Bases with equal tuples contain the same counts."""
        return self.through, self.excluded, self.base_digest

    def available_deltas(self, seqs: Iterable[int]) -> set[int]:
        """Return the subset of ``seqs`` that is applied but not yet compacted into the base."""
        return {s for s in seqs if s > self.through and bitmap.contains(self.applied, s)}


def foldable(replicas: Collection[DotSets]) -> tuple[int, bytes]:
    """Work out which dots are safe to compact.

    Return the highest n such that every replica has applied dots 1..n, and a bitmap of the dots in
    that range that every replica has retracted. The retracted counts will never be needed again.
    """
    through = bitmap.prefix(bitmap.intersection([dots.applied for dots in replicas]))
    retracted = bitmap.intersection([dots.retracted for dots in replicas])
    return through, bitmap.truncated(retracted, through)


def dot_digest(origin: str, seq: int, packed: bytes) -> str:
    """Compute an applied dot's contribution to the digest. This must match merge.lua."""
    text = f"{origin}/{seq}/".encode() + delta.checksum(packed)
    return sha1(text, usedforsecurity=False).hexdigest()


def mark_digest(origin: str, seq: int) -> str:
    """Compute a retraction's contribution to the digest. This must match merge.lua."""
    return sha1(f"{origin}/{seq}/retracted".encode(), usedforsecurity=False).hexdigest()


def xor(a: str, b: str) -> str:
    """XOR two hex digests and return the result in hex."""
    return f"{int(a, 16) ^ int(b, 16):040x}"
