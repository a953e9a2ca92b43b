"""Detect compression and byte order marks from a file's first bytes.

The file name is not used.
"""

from __future__ import annotations

import re

from wc.jobs.manifests.splits import Compression

#: The UTF-8 byte order mark.
MARK = b"\xef\xbb\xbf"

_STARTS: tuple[tuple[re.Pattern[bytes], Compression], ...] = (
    (re.compile(rb"\x1f\x8b"), "gzip"),
    (re.compile(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)"), "bzip2"),
    (re.compile(rb"\xfd7zXZ\x00"), "xz"),
    # A normal frame, or the skippable frame that pzstd writes first.
    (re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18"), "zstd"),
    (re.compile(MARK), "mark"),
)


def compression(first: bytes) -> Compression:
    """Identify a file's format from its first bytes.

    Returns "mark" for uncompressed text that starts with a byte order mark.
    """
    return next((kind for start, kind in _STARTS if start.match(first)), "none")
