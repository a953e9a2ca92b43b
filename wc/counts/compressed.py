"""The compressed form of a delta, in which replicas and archives keep those of large jobs.

It has the delta's checksum in the same place, so both forms give the same digests. A second
checksum finds damage without expanding. The layout is in docs/formats.md.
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
#: Smaller deltas stay as they are.
SMALLEST_BYTES = 4096
#: Zstandard's level. It halves a delta; the lower levels are hardly faster.
LEVEL = 1


def compress(packed: bytes) -> bytes:
    """Return the compressed form of a delta, or the delta itself if that is no larger."""
    if len(packed) < SMALLEST_BYTES:
        return packed
    frame = zstd.compress(packed, LEVEL)
    if FRAME_START + len(frame) >= len(packed):
        return packed
    checksum = delta.checksum(packed)
    return b"".join((MAGIC, checksum, _seal(checksum, frame), frame))


def expand(stored: bytes) -> bytes:
    """Return the delta of either form. Damaged bytes stay as they are: every reader of deltas
    refuses them."""
    return zstd.decompress(memoryview(stored)[FRAME_START:]) if _is_sound(stored) else stored


def is_damaged(stored: bytes) -> bool:
    """Return True unless a delta, in either form, has the right checksum."""
    return not _is_sound(stored) and delta.is_damaged(stored)


def _is_sound(stored: bytes) -> bool:
    """Return True for the compressed form with the right second checksum."""
    if not stored.startswith(MAGIC):
        return False
    checksum, frame = stored[len(MAGIC) : delta.BODY_START], memoryview(stored)[FRAME_START:]
    return stored[delta.BODY_START : FRAME_START] == _seal(checksum, frame)


def _seal(checksum: bytes, frame: bytes | memoryview) -> bytes:
    hashed = xxhash.xxh3_64(checksum)
    hashed.update(frame)
    return hashed.digest()
