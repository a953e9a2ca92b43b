"""Sets of sequence numbers, stored as bitmaps.

The bit order matches Redis's GETBIT: bit ``seq`` is in byte ``seq // 8``, most significant first.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence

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
    result = bitarray(8 * length)
    for bitmap in bitmaps:
        result |= _bits(bitmap.ljust(length, b"\0"))
    return result.tobytes()


def difference(bits: Bitmap, other: Bitmap) -> bytes:
    """Return a copy of ``bits`` with all the bits in ``other`` cleared."""
    length = len(bits)
    to_clear = other[:length].ljust(length, b"\0")
    return (_bits(bits) & ~_bits(to_clear)).tobytes()


def intersection(bitmaps: Sequence[Bitmap]) -> bytes:
    """Return the intersection of the bitmaps, truncated to the shortest input."""
    length = min(map(len, bitmaps), default=0)
    result = ~bitarray(8 * length)
    for bitmap in bitmaps:
        result &= _bits(bitmap[:length])
    return result.tobytes()


def is_subset(bits: Bitmap, other: Bitmap) -> bool:
    """Return True if every bit that is set in ``bits`` is also set in ``other``."""
    return not any(difference(bits, other))


def count(bitmap: Bitmap, start: int = 0, stop: int = sys.maxsize) -> int:
    """Count the set bits, from position ``start`` up to but not including ``stop``."""
    return _bits(bitmap).count(1, start, stop)


def last(bitmap: Bitmap) -> int:
    """Return the position of the last set bit, or 0 if there is none."""
    return max(0, _bits(bitmap).find(1, right=True))


def add(bitmap: bytearray, bit: int) -> None:
    """Set a bit in place. The bitmap grows as needed."""
    byte = bit // 8
    if byte >= len(bitmap):
        bitmap.extend(bytes(byte + 1 - len(bitmap)))
    bitmap[byte] |= 0x80 >> (bit % 8)


def contains(bitmap: Bitmap, bit: int) -> bool:
    byte = bit // 8
    return byte < len(bitmap) and bool(bitmap[byte] & (0x80 >> (bit % 8)))


def prefix(bitmap: Bitmap) -> int:
    """Return the largest n such that bits 1..n are all set, or 0 if bit 1 is clear."""
    first_clear = _bits(bitmap).find(0, 1)
    if first_clear == -1:
        return last(bitmap)
    return first_clear - 1


def trimmed(bitmap: bytes) -> bytes:
    """Strip a bitmap's trailing zero bytes, so that equal sets compare equal."""
    return bitmap.rstrip(b"\0")


def truncated(bitmap: Bitmap, last: int) -> bytes:
    """Truncate the bitmap after bit ``last`` and strip trailing zero bytes."""
    return trimmed(_bits(bitmap)[: last + 1].tobytes())


def bits_up_to(last: int) -> bytes:
    """Return a bitmap with bits 1..last set."""
    if not last:
        return b""
    bits = ~bitarray(last + 1, endian="big")
    bits[0] = 0  # sequence numbers start at 1
    return bits.tobytes()
