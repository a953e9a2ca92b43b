"""Report when a compressed file needs more memory than is available.

A zstd or xz decompressor keeps a window of recent output, which is 2 GiB for `zstd --long=31`.
Under `ulimit -v`, allocating the window fails. If the limit is a cgroup or the machine's RAM, the
allocation succeeds, and the kernel kills the process as the window fills up. We therefore check the
free memory while it fills. Checking only at the start would overlook other workers' windows, and
would reject small files, which use little of the window that they declare.
"""

from __future__ import annotations

import errno
import math
import re
from typing import Protocol

from faultline_common.free_memory import free_memory

MIB = 1 << 20
#: Windows up to this size are not watched. It is also the minimum amount of memory to leave free.
SMALL_BYTES = 64 * MIB
#: The amount of output between checks.
CHECK_BYTES = 8 * MIB
#: The size of xz's stream header, which the first block header follows.
XZ_STREAM_HEADER_BYTES = 12
#: The combined size of xz's stream header and its longest block header.
HEADER_BYTES = XZ_STREAM_HEADER_BYTES + 1024

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
XZ_MAGIC = b"\xfd7zXZ\0"
#: The flag in a zstd frame header that says that the window is as large as the whole content.
ZSTD_SINGLE_SEGMENT = 0x20
#: An xz block header ends with the LZMA2 filter, its one-byte window setting and padding.
XZ_WINDOW_SETTING = re.compile(rb"\x21\x01([\0-\x28])\0*\Z")


class Decompressor(Protocol):
    """The interface that the decompressors of bz2, lzma and zstd have in common."""

    @property
    def eof(self) -> bool: ...

    @property
    def needs_input(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...

    def decompress(self, data: bytes, max_length: int, /) -> bytes: ...


class NotEnoughMemory(OSError):
    """A file cannot be decompressed here, although another host or a later attempt may succeed."""

    def __str__(self) -> str:
        return f"{self.filename}: {self.strerror}" if self.filename else str(self.strerror)


class WindowGuard:
    """Wraps a zstd or xz decompressor, and raises NotEnoughMemory if its window does not fit."""

    def __init__(self, decompressor: Decompressor) -> None:
        self._decompressor = decompressor
        self._header = b""
        self._filled = 0  # bytes of output so far
        self._check_at = CHECK_BYTES

    @property
    def eof(self) -> bool:
        return self._decompressor.eof

    @property
    def needs_input(self) -> bool:
        return self._decompressor.needs_input

    @property
    def unused_data(self) -> bytes:
        return self._decompressor.unused_data

    def decompress(self, data: bytes, max_length: int) -> bytes:
        """Return up to ``max_length`` bytes of output, checking the free memory now and then."""
        self._header += data[: HEADER_BYTES - len(self._header)]
        try:
            piece = self._decompressor.decompress(data, max_length)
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
        if window_size(self._header) <= max(self._filled, SMALL_BYTES):
            return  # the window is small, or has stopped growing

        free = free_memory()
        # The reserve grows with the output, because the counts do too.
        reserve = SMALL_BYTES + self._filled // 8
        if free < reserve:
            raise self._refusal(f"is available ({(free + self._filled) // MIB:,} MiB in all)")

    def _refusal(self, limit: str) -> NotEnoughMemory:
        del self._decompressor  # The traceback would keep the window allocated.
        window_mib = math.ceil(window_size(self._header) / MIB)
        return NotEnoughMemory(
            errno.ENOMEM,
            f"Decompressing the file takes up to {window_mib:,} MiB of "
            f"memory. With the counts, that is more than {limit}. Provide more memory, use fewer "
            "workers, or recompress the file with the default settings.",
        )


def window_size(header: bytes) -> int:
    """Return the window size that a zstd or xz header declares, in bytes, or 0 if it has none."""
    if header.startswith(ZSTD_MAGIC):
        return _zstd_window_size(header.removeprefix(ZSTD_MAGIC))
    if header.startswith(XZ_MAGIC):
        return _xz_window_size(header[XZ_STREAM_HEADER_BYTES:])
    return 0


def _zstd_window_size(frame_header: bytes) -> int:
    """Decode the window size from the bytes after zstd's magic number (RFC 8878)."""
    if len(frame_header) < 2:
        return 0

    flags = frame_header[0]
    if not flags & ZSTD_SINGLE_SEGMENT:
        # The next byte gives a power of two from 1 KiB up, plus some eighths of that power.
        exponent, eighths = divmod(frame_header[1], 8)
        base = 1024 << exponent
        return base + eighths * base // 8

    # The window is the whole content, whose size follows the dictionary ID. The flags give the
    # lengths of both fields.
    dictionary_id_bytes = (0, 1, 2, 4)[flags & 0b11]
    size_bytes = (1, 2, 4, 8)[flags >> 6]
    start = 1 + dictionary_id_bytes
    size = int.from_bytes(frame_header[start : start + size_bytes], "little")
    return size + 256 if size_bytes == 2 else size  # two-byte sizes are stored with an offset


def _xz_window_size(block: bytes) -> int:
    """Decode the window size from the start of the first block in an xz stream."""
    if not block:
        return 0

    header_bytes = 4 * block[0]  # without the checksum at its end
    setting = XZ_WINDOW_SETTING.search(block[:header_bytes])
    if not setting:
        return 0

    # The settings 0, 1, 2, 3, 4, ... stand for 4, 6, 8, 12, 16, ... KiB.
    exponent, halves = divmod(ord(setting[1]), 2)
    base = 4096 << exponent
    return base + halves * base // 2
