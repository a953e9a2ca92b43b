"""Decompress and decode input files for `verify`, without using the workers' readers."""

import bz2
import codecs
import lzma
import re
import sys
import zlib
from collections.abc import Callable, Generator, Iterator
from functools import partial
from io import BufferedReader, BytesIO, RawIOBase, TextIOWrapper
from itertools import chain
from typing import Any, NamedTuple

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

CHUNK = 1 << 16  # read size, in bytes or characters
_WINDOW = zstd.DecompressionParameter.window_log_max  # `zstd --long` exceeds the default
DECOMPRESSORS: dict[str, Callable[[], Any]] = {
    "gzip": partial(zlib.decompressobj, 31),  # 31 selects the gzip container format
    "bzip2": bz2.BZ2Decompressor,
    "xz": lzma.LZMADecompressor,
    "zstd": partial(zstd.ZstdDecompressor, options={_WINDOW: _WINDOW.bounds()[1]}),
}
DAMAGED = (OSError, zlib.error, lzma.LZMAError, zstd.ZstdError)
#: The bytes that may come between compressed streams, or after the last one.
PADDING = b"\0\t\n\r\x1a "


class Part(NamedTuple):
    """All or part of a file, and how to read it.

    `marked` is True if there is a byte order mark to skip. Files without one are in `encoding`,
    which defaults to UTF-8. See `Reading` in wc/jobs/job_options.py for the next three fields. The
    file's first `header` bytes are read before the part.
    """

    path: str
    marked: bool = False
    start: int = 0
    end: int | None = None
    encoding: str = ""
    column: str = "text"
    by_field: bool = False
    quoting: str = "standard"
    header: int = 0


def text_of(disk: BufferedReader, part: Part, errors: str) -> TextIOWrapper:
    """Return a reader for the text of all or part of a file, decompressing it if necessary."""
    kind = compression(disk) if part.start == 0 else ""  # compressed files are never divided
    csv_header = disk.read(part.header)  # empty, except for the later parts of a CSV file

    disk.seek(part.start)
    chunks = _streams(disk, kind) if kind else _until(disk, part.end or sys.maxsize)
    chunks = chain([csv_header], chunks)

    first_bytes = _take_at_least(chunks, len(codecs.BOM_UTF32))  # enough for any byte order mark

    # `part.marked` says whether a plain file has a mark. For a compressed file, we have to look.
    may_have_mark = part.marked or bool(kind)
    possible_mark = first_bytes if may_have_mark else b""
    codec = codec_of(possible_mark, part.encoding)
    if part.marked and codec == "utf-8":  # the codecs for UTF-16 and UTF-32 skip their own marks
        first_bytes = first_bytes.removeprefix(codecs.BOM_UTF8)

    content = BufferedReader(_Chunks(chain([first_bytes], chunks)))
    return TextIOWrapper(content, codec, errors, newline="\n")


def _take_at_least(chunks: Iterator[bytes], size: int) -> bytes:
    """Join the next chunks until they have ``size`` bytes, or there are no more."""
    taken = b""
    while len(taken) < size and (chunk := next(chunks, None)) is not None:
        taken += chunk
    return taken


def codec_of(first: bytes, encoding: str) -> str:
    """Choose the codec for a file that starts with `first`. A byte order mark takes precedence."""
    if first.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if first.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    if first.startswith(codecs.BOM_UTF8):
        return "utf-8"
    return encoding or "utf-8"


def compression(disk: BufferedReader) -> str:
    """Identify a file's compression by its magic number. Return "" if it is not compressed."""
    start = disk.peek(10)
    if start.startswith(b"\x1f\x8b"):
        return "gzip"
    if start.startswith(b"\xfd7zXZ\x00"):
        return "xz"

    is_skippable_frame = start[1:4] == b"*M\x18"  # its first byte varies
    if start.startswith(b"\x28\xb5\x2f\xfd") or is_skippable_frame:
        return "zstd"

    # Text can start with "BZh" too, so also require a first block, or the end of an empty stream.
    if re.match(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)", start):
        return "bzip2"
    return ""


def _until(disk: BufferedReader, end: int) -> Iterator[bytes]:
    while data := disk.read(min(CHUNK, end - disk.tell())):
        yield data


def _streams(disk: BufferedReader, kind: str) -> Iterator[bytes]:
    """Decompress a file that may contain several concatenated streams, skipping any padding."""
    while data := disk.read(CHUNK):
        while data := data.lstrip(PADDING):
            data = yield from _one_stream(data, disk, kind)


def _one_stream(data: bytes, disk: BufferedReader, kind: str) -> Generator[bytes, None, bytes]:
    """Decompress the stream that starts with ``data`` and continues on ``disk``.

    The generator's return value is the data that was read beyond the end of the stream.
    """
    stream = DECOMPRESSORS[kind]()
    while data:
        try:
            if kind == "gzip":
                yield stream.decompress(data)
            else:  # In the other formats, one chunk can expand to gigabytes, so limit the output.
                yield stream.decompress(data, CHUNK)
                while not (stream.eof or stream.needs_input):
                    yield stream.decompress(b"", CHUNK)
        except MemoryError:
            raise ValueError(f"There is not enough memory to decompress the {kind} file.") from None
        except DAMAGED as error:
            raise ValueError(f"The {kind} file cannot be decompressed: {error}") from None

        if stream.eof:
            return bytes(stream.unused_data)
        data = disk.read(CHUNK)
    raise ValueError(f"The {kind} file is truncated.")


class _Chunks(RawIOBase):
    """A file-like wrapper around an iterator of byte chunks."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._current = BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while True:
            if size := self._current.readinto(buffer):
                return size

            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._current = BytesIO(chunk)
