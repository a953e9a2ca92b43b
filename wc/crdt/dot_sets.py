"""The dots of an origin that a replica has, as deltas or within its base. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from hashlib import sha1

from wc.core import bitmap
from wc.counts import delta
from wc.crdt.status import NO_DIGEST


@dataclass(frozen=True)
class DotSets:
    """One origin's dots on one replica: P (applied) and N (retracted) as bitmaps, and its base.

    The base is the sum of dots 1..``through`` without the ``excluded`` ones, which are retracted.
    ``base_digest`` is the digest of dots 1..``through``.
    """

    applied: bytes = b""
    retracted: bytes = b""
    excluded: bytes = b""
    through: int = 0
    base_digest: str = NO_DIGEST

    @property
    def base(self) -> tuple[int, bytes, str]:
        """The identity of the base: equal values mean equal sums."""
        return self.through, self.excluded, self.base_digest

    def available_deltas(self, seqs: Iterable[int]) -> set[int]:
        """Return those of ``seqs`` whose delta the replica has outside of its base."""
        return {s for s in seqs if s > self.through and bitmap.contains(self.applied, s)}


def foldable(replicas: Collection[DotSets]) -> tuple[int, bytes]:
    """Return the n for which all replicas have dots 1..n, and those of these dots that all have
    retracted, so that their counts are never needed again."""
    through = bitmap.prefix(bitmap.intersection([dots.applied for dots in replicas]))
    retracted = bitmap.intersection([dots.retracted for dots in replicas])
    return through, bitmap.truncated(retracted, through)


def dot_digest(origin: str, seq: int, packed: bytes) -> str:
    """Return a dot's part of its origin's digest, as wc/backends/lua/merge.lua computes it."""
    text = f"{origin}/{seq}/".encode() + delta.checksum(packed)
    return sha1(text, usedforsecurity=False).hexdigest()


def mark_digest(origin: str, seq: int) -> str:
    """Return a retraction's part of its origin's digest, as merge.lua computes it."""
    return sha1(f"{origin}/{seq}/retracted".encode(), usedforsecurity=False).hexdigest()


def xor(a: str, b: str) -> str:
    """Return the XOR of two hexadecimal digests, also in hexadecimal."""
    return f"{int(a, 16) ^ int(b, 16):040x}"
