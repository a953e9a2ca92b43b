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
from wc.inputs.window_guard import NotEnoughMemory, WindowGuard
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
        self._zlib = zlib.decompressobj(16 + zlib.MAX_WBITS)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._zlib, name)

    @property
    def needs_input(self) -> bool:
        return not self._zlib.unconsumed_tail

    def decompress(self, data: bytes, max_length: int) -> bytes:
        return self._zlib.decompress(self._zlib.unconsumed_tail + data, max_length)


DECOMPRESSORS: dict[Compression, Callable[[], _Gzip | bz2.BZ2Decompressor | WindowGuard]] = {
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
        self._file, self._kind = file, kind
        self._stream = DECOMPRESSORS[kind]()
        self._start = 0
        """The file offset at which the current stream starts."""
        self._read = 0  # bytes read from the file so far
        self._next = b""  # read, but not yet passed to the decompressor

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._stream.eof or self._begin_stream():
            data = b""
            if ended := self._stream.needs_input:
                data, self._next = self._next or self._more(), b""
                ended = not data
            try:
                piece = self._stream.decompress(data, len(buffer))
            except NotEnoughMemory:
                raise
            except (OSError, EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
                raise self._damaged(str(error)) from error
            if piece:
                buffer[: len(piece)] = piece
                return len(piece)
            if ended and not self._stream.eof:
                raise self._damaged("unexpected end of file")
        return 0

    def _more(self) -> bytes:
        data = self._file.read(READ_BYTES)
        self._read += len(data)
        return data

    def _begin_stream(self) -> bool:
        """Skip any padding and start the next stream. Return False at the end of the file."""
        rest = self._stream.unused_data
        while not (begin := rest.lstrip(PADDING)):
            if not (rest := self._more()):
                return False
        self._stream, self._next = DECOMPRESSORS[self._kind](), begin
        self._start = self._read - len(begin)
        return True

    def _damaged(self, reason: str) -> Damaged:
        place = f" starting at byte {self._start}" if self._start else ""
        return Damaged(
            f"The {self._kind} data{place} is corrupt or truncated: {sentence(reason)} "
            "Recreate the compressed file from the original text."
        )


def decompressed(file: BinaryIO, kind: Compression) -> io.BufferedReader:
    """Return a reader that decompresses ``file``, which must be positioned at the start."""
    return io.BufferedReader(_Content(file, kind), BUFFER_BYTES)
