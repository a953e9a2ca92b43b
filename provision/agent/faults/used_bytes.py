"""Tell the bytes of a file that hold data from its padding, so that damage has an effect.

Many programs preallocate their files, or only fill part of each page. Whether that space is a hole,
was reserved with fallocate or was written, it reads as a long run of zeros.
"""

import errno
import os
import re
from collections.abc import Iterator

CHUNK_BYTES = 1 << 16
_EMPTY_CHUNK = bytes(CHUNK_BYTES)
#: A shorter run of zeros is probably part of a record, such as the high bytes of its length.
_PADDING = re.compile(rb"\0{32,}")


def count(file: int, limit: int) -> int:
    """Return roughly how many of a file's bytes hold data, but stop counting at `limit`."""
    total = 0
    for _, nonzero_bytes in _used_chunks(file):
        total += nonzero_bytes
        if total >= limit:
            return limit
    return total


def offset_at(file: int, share: float) -> int | None:
    """Return the offset of the byte that has about `share` of a file's data before it.

    `share` must be less than 1. Return None if the file has no data.
    """
    chunks = list(_used_chunks(file))
    bytes_to_skip = share * sum(nonzero_bytes for _, nonzero_bytes in chunks)

    for start, nonzero_bytes in chunks:
        if bytes_to_skip < nonzero_bytes:
            offsets = _offsets_of_data(os.pread(file, CHUNK_BYTES, start))
            index = int(bytes_to_skip / nonzero_bytes * len(offsets))
            return start + offsets[index] if offsets else None
        bytes_to_skip -= nonzero_bytes
    return None


def _used_chunks(file: int) -> Iterator[tuple[int, int]]:
    """Yield the offset of each chunk that is not all zeros, and its number of nonzero bytes."""
    start = 0
    while True:
        try:
            start = os.lseek(file, start, os.SEEK_DATA)  # skips holes without reading them
        except OSError as error:
            if error.errno == errno.ENXIO:  # the rest of the file is a hole
                return
            raise

        start -= start % CHUNK_BYTES  # so that the result does not depend on the file system
        chunk = os.pread(file, CHUNK_BYTES, start)
        if not _EMPTY_CHUNK.startswith(chunk):
            yield start, len(chunk) - chunk.count(0)
        start += CHUNK_BYTES


def _offsets_of_data(chunk: bytes) -> list[int]:
    offsets: list[int] = []
    data_start = 0
    for padding in _PADDING.finditer(chunk):
        offsets += range(data_start, padding.start())
        data_start = padding.end()
    offsets += range(data_start, len(chunk))
    return offsets
