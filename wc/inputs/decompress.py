"""Decompress files without silently ignoring trailing data.

A file may contain several compressed streams, with padding between and after them. The `gzip`,
`bzip2`, `xz` and `zstd` tools read every stream, but Python's file classes silently stop at the
first bytes that are not a stream header. This module skips only null bytes and whitespace, which
cannot contain words, and treats anything else as an error.
"""

from __future__ import annotations

import bz2
import io
import lzma
import sys
import zlib
from collections.abc import Callable
from typing import Any, BinaryIO

from faultline_common.wording import sentence
from wc.inputs.window_guard import Decompressor, NotEnoughMemory, WindowGuard
from wc.jobs.manifests.splits import Compression

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: How much compressed data to read at a time.
READ_BYTES = 64 * 1024
#: Buffer size for decompressed data.
BUFFER_BYTES = 64 * 1024
#: Bytes that are allowed between streams and after the last stream.
PADDING = b"\0\t\n\r\x1a "
#: By default, zstd rejects windows above 128 MiB, such as those of `zstd --long=31`.
WINDOW_LIMIT = zstd.DecompressionParameter.window_log_max
ZSTD_OPTIONS: dict[int, int] = {WINDOW_LIMIT: WINDOW_LIMIT.bounds()[1]}


class Damaged(ValueError):
    """A compressed file is corrupt or truncated, or has trailing garbage."""


class _Gzip:
    """Gives zlib the interface that the decompressors of bz2, lzma and zstd have in common."""

    def __init__(self) -> None:
        self._zlib = zlib.decompressobj(16 + zlib.MAX_WBITS)  # adding 16 selects the gzip format

    @property
    def eof(self) -> bool:
        return self._zlib.eof

    @property
    def unused_data(self) -> bytes:
        return self._zlib.unused_data

    @property
    def needs_input(self) -> bool:
        return not self._zlib.unconsumed_tail

    def decompress(self, data: bytes, max_length: int) -> bytes:
        return self._zlib.decompress(self._zlib.unconsumed_tail + data, max_length)


DECOMPRESSORS: dict[Compression, Callable[[], Decompressor]] = {
    "gzip": _Gzip,
    "bzip2": bz2.BZ2Decompressor,
    "xz": lambda: WindowGuard(lzma.LZMADecompressor(lzma.FORMAT_XZ)),
    "zstd": lambda: WindowGuard(zstd.ZstdDecompressor(options=ZSTD_OPTIONS)),
}


class _Content(io.RawIOBase):
    """Reads a file made up of one or more compressed streams.

    Raises Damaged if the data is corrupt or truncated, or OSError if the file cannot be read or
    there is not enough memory.
    """

    def __init__(self, file: BinaryIO, kind: Compression) -> None:
        self._file = file
        self._kind = kind
        self._stream = DECOMPRESSORS[kind]()
        self._stream_start = 0  # the file offset at which the current stream starts
        self._bytes_read = 0
        self._unprocessed = b""  # read, but not yet passed to the decompressor

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Put some decompressed data in ``buffer``, and return its length, or 0 at the end."""
        while True:
            # A file can consist of several compressed streams, one after another.
            if self._stream.eof and not self._begin_next_stream():
                return 0

            needs_input = self._stream.needs_input
            data = self._next_input() if needs_input else b""
            if piece := self._decompress(data, len(buffer)):
                buffer[: len(piece)] = piece
                return len(piece)

            is_end_of_file = needs_input and not data
            if is_end_of_file and not self._stream.eof:  # the last stream is cut off
                raise self._damaged("unexpected end of file")

    def _decompress(self, data: bytes, max_length: int) -> bytes:
        try:
            return self._stream.decompress(data, max_length)
        except NotEnoughMemory:
            raise
        except (OSError, EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
            raise self._damaged(str(error)) from error

    def _next_input(self) -> bytes:
        if not self._unprocessed:
            return self._read_file()

        data = self._unprocessed
        self._unprocessed = b""
        return data

    def _read_file(self) -> bytes:
        data = self._file.read(READ_BYTES)
        self._bytes_read += len(data)
        return data

    def _begin_next_stream(self) -> bool:
        """Skip any padding and start the next stream. Return False at the end of the file."""
        data = self._stream.unused_data.lstrip(PADDING)
        while not data:
            block = self._read_file()
            if not block:
                return False
            data = block.lstrip(PADDING)

        self._stream = DECOMPRESSORS[self._kind]()
        self._stream_start = self._bytes_read - len(data)
        self._unprocessed = data
        return True

    def _damaged(self, reason: str) -> Damaged:
        place = f" starting at byte {self._stream_start}" if self._stream_start else ""
        return Damaged(
            f"The {self._kind} data{place} is corrupt or truncated: {sentence(reason)} "
            "Recreate the compressed file from the original text."
        )


def decompressed(file: BinaryIO, kind: Compression) -> io.BufferedReader:
    """Return a reader that decompresses ``file``, which must be positioned at the start."""
    return io.BufferedReader(_Content(file, kind), BUFFER_BYTES)
