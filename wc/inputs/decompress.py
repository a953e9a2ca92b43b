"""Decompress files with Python's readers, without letting them drop any data.

A file may contain several compressed streams. If there are stray bytes between two of them, the
readers for bzip2 and xz report the end of the file. We therefore check that a reader has really
reached the end.
"""

from __future__ import annotations

import bz2
import errno
import gzip
import io
import lzma
import sys
import zlib
from collections.abc import Callable
from functools import partial
from typing import Any, BinaryIO

from faultline_common.wording import sentence
from wc.jobs.manifests.splits import Compression

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: Buffer size for decompressed data.
BUFFER_BYTES = 64 * 1024
#: By default, zstd rejects windows above 128 MiB, such as those of `zstd --long=31`.
_WINDOW_LIMIT = zstd.DecompressionParameter.window_log_max

DECOMPRESSORS: dict[Compression, Callable[[Any], io.BufferedIOBase]] = {
    "gzip": gzip.open,
    "bzip2": bz2.BZ2File,
    "xz": partial(lzma.LZMAFile, format=lzma.FORMAT_XZ),
    "zstd": partial(zstd.ZstdFile, options={_WINDOW_LIMIT: _WINDOW_LIMIT.bounds()[1]}),
}
_ERRORS = (OSError, EOFError, MemoryError, zlib.error, lzma.LZMAError, zstd.ZstdError)


class Damaged(ValueError):
    """A compressed file is corrupt or truncated, or has stray bytes after a stream."""


class _WatchedFile:
    """Remembers whether the last read from a file failed, or found the end of the file."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.has_failed = False
        self.has_ended = False

    def read(self, size: int) -> bytes:
        try:
            data = self._file.read(size)
        except OSError:
            self.has_failed = True
            raise
        self.has_ended = not data
        return data


class _Content(io.RawIOBase):
    """Reads a compressed file, and tells damage apart from errors that a retry may fix."""

    def __init__(self, file: BinaryIO, kind: Compression) -> None:
        self._kind = kind
        self._file = _WatchedFile(file)
        self._reader = DECOMPRESSORS[kind](self._file)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        try:
            size = self._reader.readinto1(buffer)
        except _ERRORS as error:
            if self._file.has_failed:  # gzip and bz2 also raise OSError for corrupt data
                raise
            # zstd has one exception class for all errors.
            if isinstance(error, MemoryError) or "not enough memory" in str(error):
                raise OSError(
                    errno.ENOMEM,
                    f"There is not enough memory to decompress the {self._kind} data. Provide "
                    "more memory, or compress the file again with the default settings.",
                ) from None
            raise self._damaged(str(error)) from error

        if not size and not self._file.has_ended:
            raise self._damaged("a stream is followed by bytes that do not start another stream")
        return size

    def _damaged(self, reason: str) -> Damaged:
        return Damaged(
            f"The {self._kind} data is corrupt or truncated: {sentence(reason)} "
            "Recreate the compressed file from the original text."
        )


def decompressed(file: BinaryIO, kind: Compression) -> io.BufferedReader:
    """Return a reader that decompresses ``file``, which must be positioned at the start.

    Reading raises Damaged, or OSError if the file is unreadable or there is not enough memory.
    """
    return io.BufferedReader(_Content(file, kind), BUFFER_BYTES)
