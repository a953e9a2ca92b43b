"""Report when a compressed file needs more memory than is available.

A zstd or xz decompressor keeps a window of recent output, which is 2 GiB for `zstd --long=31`.
Under `ulimit -v`, allocating the window fails. If the limit is a cgroup or the machine's RAM, the
allocation succeeds, and the kernel kills the process as the window fills up. We therefore check the
free memory while it fills. Checking only at the start would overlook other workers' windows, and
would reject small files, which use little of the window that they declare.
"""

from __future__ import annotations

import errno
import re
from typing import Any

from faultline_common.free_memory import free_memory

MIB = 1 << 20
#: Windows up to this size are not watched. It is also the minimum amount of memory to leave free.
SMALL_BYTES = 64 * MIB
#: The amount of output between checks.
CHECK_BYTES = 8 * MIB
#: The combined size of xz's stream header and its longest block header.
HEADER_BYTES = 12 + 1024


class NotEnoughMemory(OSError):
    """A file cannot be decompressed here, although another host or a later attempt may succeed."""

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}" if self.filename else str(self.strerror)


class WindowGuard:
    """Wraps a zstd or xz decompressor, and raises NotEnoughMemory if its window does not fit."""

    def __init__(self, decompressor: Any) -> None:
        self._decompressor = decompressor
        self._header = b""
        self._filled, self._check_at = 0, CHECK_BYTES

    def __getattr__(self, name: str) -> Any:
        return getattr(self._decompressor, name)

    def decompress(self, data: bytes, max_length: int) -> bytes:
        self._header += data[: HEADER_BYTES - len(self._header)]
        try:
            piece: bytes = self._decompressor.decompress(data, max_length)
        except Exception as error:
            # zstd has one exception class for all errors.
            out_of_memory = isinstance(error, MemoryError) or "not enough memory" in str(error)
            if out_of_memory and window_size(self._header):
                raise self._refusal("this process may allocate (see `ulimit -a`)") from None
            raise
        self._filled += len(piece)
        if self._filled >= self._check_at:
            self._check_at = self._filled + CHECK_BYTES
            self._check_free_memory()
        return piece

    def _check_free_memory(self) -> None:
        if window_size(self._header) > max(self._filled, SMALL_BYTES):
            free = free_memory()
            # The reserve grows with the output, because the counts do too.
            if free < SMALL_BYTES + self._filled // 8:
                raise self._refusal(f"is available ({(free + self._filled) // MIB:,} MiB in all)")

    def _refusal(self, limit: str) -> NotEnoughMemory:
        self._decompressor = None  # The traceback would keep the window allocated.
        return NotEnoughMemory(
            errno.ENOMEM,
            f"Decompressing the file takes up to {-(-window_size(self._header) // MIB):,} MiB of "
            f"memory. With the counts, that is more than {limit}. Provide more memory, use fewer "
            "workers, or recompress the file with the default settings.",
        )


def window_size(header: bytes) -> int:
    """Return the window size that a zstd or xz header declares, in bytes, or 0 if it has none."""
    if header.startswith(b"\x28\xb5\x2f\xfd") and len(header) > 5:
        flags = header[4]
        if flags & 0x20:  # The window is the whole content, whose size follows the dictionary ID.
            start, length = 5 + (0, 1, 2, 4)[flags & 3], 1 << (flags >> 6)
            size = int.from_bytes(header[start : start + length], "little")
            return size + 256 if length == 2 else size
        exponent, eighths = divmod(header[5], 8)
        return (8 + eighths) << (7 + exponent)
    if header.startswith(b"\xfd7zXZ\0") and len(header) > 12:
        # The block header ends with the LZMA2 filter, its one-byte setting and padding.
        block = header[12 : 12 + 4 * header[12]]
        if lzma2 := re.search(rb"\x21\x01([\0-\x28])\0*\Z", block):
            exponent, halves = divmod(ord(lzma2[1]), 2)
            return (2 + halves) << (11 + exponent)
    return 0
