"""Sets of sequence numbers, stored as bitmaps.

The bit order matches Redis's GETBIT: bit ``seq`` is in byte ``seq // 8``, most significant first.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from operator import and_, or_

from bitarray import bitarray

Bitmap = bytes | bytearray


def _bits(bitmap: Bitmap) -> bitarray:
    """Return a view of the bitmap. A bytearray cannot be resized while the view exists."""
    return bitarray(buffer=bitmap, endian="big")


def members(bitmap: Bitmap) -> Iterator[int]:
    """Return the positions of the set bits in ascending order."""
    return _bits(bitmap).search(1)


def from_members(seqs: Iterable[int]) -> bytes:
    """Return a bitmap in which exactly these bits are set."""
    bitmap = bytearray()
    for seq in seqs:
        add(bitmap, seq)
    return bytes(bitmap)


def union(bitmaps: Sequence[Bitmap]) -> bytes:
    """Return the union of the bitmaps, padded to the longest input."""
    length = max(map(len, bitmaps), default=0)
    every = (_bits(bitmap.ljust(length, b"\0")) for bitmap in bitmaps)
    return reduce(or_, every, bitarray(8 * length)).tobytes()


def difference(bits: Bitmap, other: Bitmap) -> bytes:
    """Return a copy of ``bits`` with all the bits in ``other`` cleared."""
    length = len(bits)
    return (_bits(bits) & ~_bits(other[:length].ljust(length, b"\0"))).tobytes()


def intersection(bitmaps: Sequence[Bitmap]) -> bytes:
    """Return the intersection of the bitmaps, truncated to the shortest input."""
    length = min(map(len, bitmaps), default=0)
    every = (_bits(bitmap[:length]) for bitmap in bitmaps)
    return reduce(and_, every, ~bitarray(8 * length)).tobytes()


def count(bitmap: Bitmap, start: int = 0, stop: int = sys.maxsize) -> int:
    """Count the set bits, from position ``start`` up to but not including ``stop``."""
    return _bits(bitmap).count(1, start, stop)


def last(bitmap: Bitmap) -> int:
    """Return the position of the last set bit, or 0 if there is none."""
    trimmed = bitmap.rstrip(b"\0")
    return 8 * len(trimmed) - (trimmed[-1] & -trimmed[-1]).bit_length() if trimmed else 0


def add(bitmap: bytearray, bit: int) -> None:
    """Set a bit in place. The bitmap grows as needed."""
    byte = bit // 8
    if byte >= len(bitmap):
        bitmap.extend(bytes(byte + 1 - len(bitmap)))
    bitmap[byte] |= 0x80 >> (bit % 8)


def contains(bitmap: Bitmap, bit: int) -> bool:
    return bit // 8 < len(bitmap) and bool(bitmap[bit // 8] & (0x80 >> (bit % 8)))


def prefix(bitmap: Bitmap) -> int:
    """Return the largest n such that bits 1..n are all set, or 0 if bit 1 is clear."""
    clear = _bits(bitmap).find(0, 1)
    return (clear if clear > 0 else max(1, 8 * len(bitmap))) - 1


def truncated(bitmap: Bitmap, last: int) -> bytes:
    """Truncate the bitmap after bit ``last`` and strip trailing zero bytes."""
    return _bits(bitmap)[: last + 1].tobytes().rstrip(b"\0")


def bits_up_to(last: int) -> bytes:
    """Return a bitmap with bits 1..last set."""
    return ((1 << last) - 1 << 7 - last % 8).to_bytes(last // 8 + 1, "big") if last else b""
