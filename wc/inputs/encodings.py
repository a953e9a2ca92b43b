"""Open input files, check that they are in the expected encoding, and convert them to UTF-8.

A file is in the encoding that its byte order mark names, or else in the job's encoding. We never
guess another one. Files are converted as they are read, so tokenizers only see UTF-8.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from faultline_common.files.redaction import printable
from wc.inputs import storage
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text.charset import WIDE
from wc.text.split_boundaries import BLOCK_BYTES, ReadAt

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

#: How much of a file to examine before concluding that it is UTF-8, despite --encoding.
SAMPLE_BYTES = 1 << 20
#: Maximum number of bytes to reread in order to find the line number.
SEARCHED_BYTES = 16 << 20


class WrongEncoding(ValueError):
    """A file is not in the expected encoding. The message names the file."""


def compression(first: bytes) -> Compression:
    """Identify a file's format from its first bytes.

    Returns "mark" for uncompressed text that starts with a byte order mark.
    """
    return next((kind for start, kind in _STARTS if start.match(first)), "none")


@contextmanager
def open_content(path: str) -> Iterator[BinaryIO]:
    """Open a path or URL, and decompress it if necessary. Reading may raise OSError or Damaged."""
    with storage.open_file(path) as file:
        kind = compression(file.read(HEAD_BYTES))
        file.seek(0)
        yield decompressed(file, kind) if kind in DECOMPRESSORS else file


def codec_of(first: bytes, encoding: str = "") -> tuple[str, int]:
    """Return a file's codec ("" for UTF-8) and the length of its byte order mark.

    ``first`` is the start of the decompressed file. A mark takes precedence over ``encoding``.
    """
    if mark := _ANY_MARK.match(first):
        return _MARKS[mark.group()], mark.end()
    return encoding, 0


class Decoder:
    """Decodes consecutive chunks of a file, beginning at byte ``start``."""

    def __init__(self, path: str, codec: str, errors: str = "strict", start: int = 0) -> None:
        self._path = path
        self._codec = codec
        self._position = start
        self._decoder = codecs.getincrementaldecoder(codec)(errors)
        self._may_be_utf8 = codec not in WIDE

    def decode(self, piece: bytes, final: bool = False) -> str:
        """Return the text of the next chunk.

        Raises WrongEncoding if the chunk is invalid, or if the file turns out to be UTF-8.
        """
        if self._may_be_utf8 and not piece.isascii():
            self._may_be_utf8 = False  # checking the first such chunk is enough
            if _is_utf8_file(self._path, piece):
                raise WrongEncoding(f"{printable(self._path)} {_really_utf8(self._codec)}")

        self._position += len(piece)
        try:
            return self._decoder.decode(piece, final)
        except UnicodeDecodeError as error:
            # error.object also includes any bytes left over from the previous chunk.
            offset = self._position - len(error.object) + error.start
            reason = _invalid(self._codec, offset)
            raise WrongEncoding(f"{printable(self._path)} {reason}") from None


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
    first_line = _line_start(read_at, start, end, newline)
    if first_line >= end:
        return end, end  # no line starts in this range
    return first_line, _line_start(read_at, end, size, newline)


def _line_start(read_at: ReadAt, offset: int, limit: int, newline: bytes) -> int:
    """Return the start of the first line at or after ``offset``, or ``limit`` if that is lower."""
    if offset in (0, limit):
        return offset

    # A line starts exactly at the offset if a newline precedes it, so search from one step back.
    # In UTF-16 and UTF-32, the search must also be aligned to a whole code unit.
    unit_bytes = len(newline)
    search_start = (offset - 1) // unit_bytes * unit_bytes

    for block_start in range(search_start, limit, BLOCK_BYTES):
        block = read_at(block_start, BLOCK_BYTES)
        if after_newline := line_end(block, newline):
            return min(block_start + after_newline, limit)
    return limit


def line_end(block: bytes, newline: bytes, start: int = 0) -> int:
    """Return the offset just after the next encoded newline, or 0 if there is none."""
    while (offset := block.find(newline, start)) >= 0:
        if offset % len(newline) == 0:  # otherwise, the bytes belong to two other characters
            return offset + len(newline)
        start = offset + 1
    return 0


def refusal(path: str, content: bytes, reading: Reading) -> str:
    """Explain why a file cannot be decoded, or return "". The caller puts the path in front.

    ``content`` holds the first HEAD_BYTES of the decompressed file. Decoding with the wrong codec
    does not always raise an error, so this also refuses the mistakes that would go unnoticed.
    """
    codec, mark_bytes = codec_of(content, reading.encoding)
    if codec not in WIDE and _is_binary(content):
        return (
            "is not a text file, or it is in UTF-16 or UTF-32 without a byte order mark. Convert "
            "it to text, or name its encoding, as in --encoding utf-16-le."
        )

    if codec and not mark_bytes and _is_garbled(content, codec):
        return (
            f"does not look like {codec}. In that encoding, its start has null characters, or no "
            "spaces or line breaks. Check --encoding, or convert the file to UTF-8."
        )

    if codec and codec not in WIDE and _is_utf8_file(path, content):
        return _really_utf8(codec)

    offset = _first_invalid(content, codec)
    if offset is None or reading.errors != "strict":
        return ""
    return _invalid(codec, offset) if codec else explain_invalid_utf8(path, offset)


def explain_invalid_utf8(path: str, offset: int) -> str:
    """Describe the invalid UTF-8 at byte ``offset``, rereading the file to find the line number."""
    place = f"byte {offset}"
    if offset <= SEARCHED_BYTES:
        with suppress(OSError, Damaged), open_content(path) as content:
            line_number = content.read(offset).count(b"\n") + 1
            place += f", line {line_number}"
    return (
        f"is not valid UTF-8 at {place}. If the file is in another encoding, name it, as in "
        "--encoding cp1252. Otherwise, fix the file or use --encoding-errors replace."
    )


def _invalid(codec: str, offset: int) -> str:
    return (
        f"is not valid {codec} at byte {offset}. Check the encoding, fix the file, or use "
        "--encoding-errors replace."
    )


def _really_utf8(codec: str) -> str:
    return (
        f"looks like UTF-8, so --encoding {codec} would garble it. Leave out --encoding, and use "
        f"a separate job for any files that really are {codec}."
    )


def _first_invalid(content: bytes, codec: str) -> int | None:
    """Return the offset of the first invalid byte in the start of a file, if there is one."""
    is_whole = len(content) < HEAD_BYTES  # otherwise, the last character may be cut off
    decoder = codecs.getincrementaldecoder(codec or "utf-8")()
    try:
        decoder.decode(content, final=is_whole)
    except UnicodeDecodeError as error:
        return error.start
    return None


def _is_binary(content: bytes) -> bool:
    """Return True if ``content`` has null bytes, unless they are strays in UTF-8 text."""
    if 0 not in content:
        return False
    if content.count(0) > len(content) // 2 or _first_invalid(content, "utf-8") is not None:
        return True

    # UTF-16 can be valid UTF-8, but then nearly every other byte is a control character.
    for half in (content[0::2], content[1::2]):
        control_count = sum(byte < 0x20 for byte in half)
        if control_count > 0.9 * len(half):
            return True
    return False


def _is_garbled(content: bytes, codec: str) -> bool:
    """Return True if UTF-16, UTF-32 or EBCDIC is the wrong choice, which loses all the spaces."""
    if " ".encode(codec) == b" ":
        return False

    text = content.decode(codec, "replace")
    is_readable = text.isascii() or any(space in text for space in " \t\n")
    return "\0" in text or not is_readable


def _is_utf8_file(path: str, excerpt: bytes) -> bool:
    """Return True if an excerpt is UTF-8 with non-ASCII characters, and its file's start agrees.

    The excerpt alone is not enough, because a few bytes can be valid UTF-8 by coincidence.
    """
    if not _is_utf8(excerpt):
        return False
    with open_content(path) as content:
        return _is_utf8(content.read(SAMPLE_BYTES) + excerpt)


def _is_utf8(content: bytes) -> bool:
    """Return True if ``content`` has non-ASCII characters, and nine in ten are valid UTF-8."""
    text, _ = codecs.utf_8_decode(content, "replace", False)
    non_ascii = len(text) - len(text.encode("ascii", "ignore"))
    invalid = text.count("\ufffd") - content.count("\ufffd".encode())
    return non_ascii > 10 * invalid
