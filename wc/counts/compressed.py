"""Compress deltas so that large jobs use less space.

Compressed deltas are stored on replicas and in archives. Each one keeps its original checksum at
the same offset, so compression does not affect a replica's digest. A second checksum covers the
compressed data, so corruption can be detected without decompressing it.

The layout is MAGIC, the original checksum (16 bytes), the big-endian XXH3-64 of that checksum and
the frame (8 bytes), and then the whole delta as one Zstandard frame.
"""

from __future__ import annotations

import sys

import xxhash

from wc.counts import delta

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

MAGIC = b"FLZ\x01"
FRAME_START = 28
#: Deltas smaller than this are not compressed.
SMALLEST_BYTES = 4096
#: The Zstandard level. This roughly halves a delta, and lower levels are barely faster.
LEVEL = 1


def compress(packed: bytes) -> bytes:
    """Compress a delta, or return it unchanged if compression would not help."""
    if len(packed) < SMALLEST_BYTES:
        return packed
    frame = zstd.compress(packed, LEVEL)
    if FRAME_START + len(frame) >= len(packed):
        return packed
    checksum = delta.checksum(packed)
    return b"".join((MAGIC, checksum, _seal(checksum, frame), frame))


def expand(stored: bytes) -> bytes:
    """Decompress a delta if it is compressed.

    Corrupt data is returned unchanged and will be rejected when it is parsed.
    """
    if not _is_valid_compressed(stored):
        return stored
    return zstd.decompress(memoryview(stored)[FRAME_START:])


def is_damaged(stored: bytes) -> bool:
    """Return True if a compressed or uncompressed delta fails its checksum."""
    return not _is_valid_compressed(stored) and delta.is_damaged(stored)


def is_readable(stored: bytes) -> bool:
    """Return True if a delta passes its checksum, and has a known format."""
    try:
        if not _is_valid_compressed(stored):
            delta.verified(stored)
    except delta.DeltaError:
        return False
    return True


def _is_valid_compressed(stored: bytes) -> bool:
    """Return True if the data is compressed and the compressed bytes match their checksum."""
    if not stored.startswith(MAGIC):
        return False
    checksum = stored[len(MAGIC) : delta.BODY_START]
    stored_seal = stored[delta.BODY_START : FRAME_START]
    frame = memoryview(stored)[FRAME_START:]
    return stored_seal == _seal(checksum, frame)


def _seal(checksum: bytes, frame: bytes | memoryview) -> bytes:
    """Return the second checksum, which covers the original checksum and the compressed data."""
    hashed = xxhash.xxh3_64(checksum)
    hashed.update(frame)
    return hashed.digest()
