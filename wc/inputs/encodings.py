"""Detect compression and byte order marks from a file's first bytes.

The file name is not used.
"""

from __future__ import annotations

import re

from wc.jobs.manifests.splits import Compression

#: How many bytes planning examines at the start of each file.
HEAD_BYTES = 4096
#: The UTF-8 byte order mark.
MARK = b"\xef\xbb\xbf"
#: The codec for each byte order mark. UTF-32 comes first, because its mark starts like UTF-16's.
_MARKS = {
    MARK: "",
    b"\xff\xfe\0\0": "utf-32-le",
    b"\0\0\xfe\xff": "utf-32-be",
    b"\xff\xfe": "utf-16-le",
    b"\xfe\xff": "utf-16-be",
}
_ANY_MARK = re.compile(b"|".join(_MARKS))
MARK_BYTES = max(map(len, _MARKS))

_STARTS: tuple[tuple[re.Pattern[bytes], Compression], ...] = (
    (re.compile(rb"\x1f\x8b"), "gzip"),
    (re.compile(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)"), "bzip2"),
    (re.compile(rb"\xfd7zXZ\x00"), "xz"),
    # A normal frame, or the skippable frame that pzstd writes first.
    (re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18"), "zstd"),
    (_ANY_MARK, "mark"),
)


def compression(first: bytes) -> Compression:
    """Identify a file's format from its first bytes.

    Returns "mark" for uncompressed text that starts with a byte order mark.
    """
    return next((kind for start, kind in _STARTS if start.match(first)), "none")


def codec_of(first: bytes, encoding: str = "") -> tuple[str, int]:
    """Return a file's codec ("" for UTF-8) and the length of its byte order mark.

    ``first`` is the start of the decompressed file. A mark takes precedence over ``encoding``.
    """
    mark = _ANY_MARK.match(first)
    return (_MARKS[mark[0]], mark.end()) if mark else (encoding, 0)
