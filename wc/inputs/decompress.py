"""Reading compressed files to their last byte.

A file may consist of several streams, with padding between and behind them: `gzip`, `bzip2`, `xz`
and `zstd` read all of these. Python's own file classes stop without a word at the first bytes that
begin no stream. Here only NULs and white space are skipped, which hold no word; other bytes are an
error.
"""

from __future__ import annotations

import bz2
import io
import lzma
import sys
import zlib
from collections.abc import Callable
from typing import Any, BinaryIO, Protocol

from wc.core.messages import sentence
from wc.jobs.manifests.splits import Compression

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: Compressed bytes that are read at once.
READ_BYTES = 64 * 1024
#: Decompressed bytes that are kept for the reader.
BUFFER_BYTES = 64 * 1024
#: Bytes that may stand between streams and behind the last one.
PADDING = b"\0\t\n\r\x1a "


class Damaged(ValueError):
    """A compressed file is damaged or truncated, or has other bytes behind its end."""


class Decompressor(Protocol):
    """Decompresses one stream; the interface of bz2, lzma and zstd."""

    @property
    def eof(self) -> bool: ...

    @property
    def needs_input(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...

    def decompress(self, data: bytes, max_length: int) -> bytes: ...


class _Gzip:
    """zlib's decompressor, with the interface of the others."""

    def __init__(self) -> None:
        self._zlib = zlib.decompressobj(16 + zlib.MAX_WBITS)

    @property
    def eof(self) -> bool:
        return self._zlib.eof

    @property
    def needs_input(self) -> bool:
        return not self._zlib.unconsumed_tail

    @property
    def unused_data(self) -> bytes:
        return self._zlib.unused_data

    def decompress(self, data: bytes, max_length: int) -> bytes:
        return self._zlib.decompress(self._zlib.unconsumed_tail + data, max_length)


DECOMPRESSORS: dict[Compression, Callable[[], Decompressor]] = {
    "gzip": _Gzip,
    "bzip2": bz2.BZ2Decompressor,
    "xz": lambda: lzma.LZMADecompressor(lzma.FORMAT_XZ),
    "zstd": zstd.ZstdDecompressor,
}


class _Content(io.RawIOBase):
    """The content of all streams of a file. Reading raises Damaged, and OSError of the file."""

    def __init__(self, file: BinaryIO, kind: Compression) -> None:
        self._file, self._kind = file, kind
        self._stream = DECOMPRESSORS[kind]()
        self._start = 0
        """Offset in the file at which the stream begins."""
        self._read = 0  # bytes of the file
        self._next = b""  # the last of them, which the stream has not got yet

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
        """Begin the stream behind the last one and its padding. Return False if there is none."""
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
            "Compress the original text again."
        )


def decompressed(file: BinaryIO, kind: Compression) -> io.BufferedReader:
    """Return the content of a compressed file, which is open at its beginning."""
    return io.BufferedReader(_Content(file, kind), BUFFER_BYTES)
