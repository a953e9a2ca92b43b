"""Convert files in other encodings to UTF-8 as they are read, so tokenizers only see UTF-8."""

from __future__ import annotations

import codecs
from collections.abc import Iterable, Iterator

from wc.core.files.redaction import printable
from wc.inputs import storage
from wc.inputs.decompress import DECOMPRESSORS, decompressed
from wc.inputs.encodings import compression
from wc.text.charset import WIDE, looks_like_utf8
from wc.text.split_boundaries import BLOCK_BYTES, ReadAt

#: How much of a file to examine before concluding that it is UTF-8, despite --encoding.
SAMPLE_BYTES = 1 << 20


class WrongEncoding(ValueError):
    """A file is not in the expected encoding. The message names the file."""


class Decoder:
    """Decodes consecutive chunks of a file, beginning at byte ``start``."""

    def __init__(self, path: str, codec: str, errors: str = "strict", start: int = 0) -> None:
        self._path, self._codec, self._position = path, codec, start
        self._decoder = codecs.getincrementaldecoder(codec)(errors)
        self._may_be_utf8 = codec not in WIDE

    def decode(self, piece: bytes, final: bool = False) -> str:
        """Return the text of the next chunk.

        Raises WrongEncoding if the chunk is invalid, or if the file turns out to be UTF-8.
        """
        if self._may_be_utf8 and not piece.isascii():
            self._may_be_utf8 = False
            if is_evidently_utf8(self._path, piece):
                raise WrongEncoding(f"{printable(self._path)} {is_utf8(self._codec)}")
        self._position += len(piece)
        try:
            return self._decoder.decode(piece, final)
        except UnicodeDecodeError as error:
            # error.object also includes any bytes left over from the previous chunk.
            offset = self._position - len(error.object) + error.start
            raise WrongEncoding(f"{printable(self._path)} {invalid(self._codec, offset)}") from None


def to_utf8(
    path: str, pieces: Iterable[bytes], codec: str, errors: str, start: int = 0
) -> Iterator[bytes]:
    """Convert chunks that begin at byte ``start`` of a file from ``codec`` to UTF-8.

    If ``codec`` is empty, the chunks are passed through. Raises WrongEncoding like Decoder.
    """
    if not codec:
        yield from pieces
        return
    decoder = Decoder(path, codec, errors, start)
    for piece in pieces:
        yield decoder.decode(piece).encode()
    yield decoder.decode(b"", final=True).encode()


def line_range(read_at: ReadAt, size: int, start: int, end: int, codec: str) -> tuple[int, int]:
    """Return the byte range of the lines that start between ``start`` and ``end``.

    The ranges of consecutive splits cover the file exactly, and never divide a word or character.
    """
    newline = "\n".encode(codec)
    first = _line_start(read_at, start, end, newline)
    return (end, end) if first >= end else (first, _line_start(read_at, end, size, newline))


def _line_start(read_at: ReadAt, offset: int, limit: int, newline: bytes) -> int:
    """Return the start of the first line at or after ``offset``, or ``limit`` if that is lower."""
    if offset in (0, limit):
        return offset
    width = len(newline)
    for position in range((offset - 1) // width * width, limit, BLOCK_BYTES):
        if length := line_end(read_at(position, BLOCK_BYTES), newline):
            return min(position + length, limit)
    return limit


def line_end(block: bytes, newline: bytes, start: int = 0) -> int:
    """Return the offset just after the next encoded newline, or 0 if there is none."""
    while (found := block.find(newline, start)) >= 0:
        if found % len(newline) == 0:  # otherwise, the bytes belong to two other characters
            return found + len(newline)
        start = found + 1
    return 0


def invalid(codec: str, offset: int) -> str:
    """Explain that a file cannot be decoded. The caller puts the path in front."""
    return (
        f"is not valid {codec} at byte {offset}. Check the encoding, fix the file, or use "
        "--encoding-errors replace."
    )


def is_utf8(codec: str) -> str:
    """Explain why a UTF-8 file is rejected. The caller puts the path in front."""
    return (
        f"looks like UTF-8, so --encoding {codec} would garble it. Leave out --encoding, and use "
        f"a separate job for any files that really are {codec}."
    )


def is_evidently_utf8(path: str, excerpt: bytes) -> bool:
    """Return True if an excerpt looks like UTF-8, and the start of its file agrees.

    The excerpt alone is not enough, because a few bytes can be valid UTF-8 by coincidence.
    """
    return looks_like_utf8(excerpt) and looks_like_utf8(_sample(path) + excerpt)


def _sample(path: str) -> bytes:
    with storage.open_file(path) as file:
        sample = file.read(SAMPLE_BYTES)
        if (kind := compression(sample)) not in DECOMPRESSORS:
            return sample
        file.seek(0)
        return decompressed(file, kind).read(SAMPLE_BYTES)
