"""Detect a file's compression and encoding, check the encoding, and convert the file to UTF-8.

Detection uses the file's first bytes, not its name. If a file is not text in the expected encoding,
the message gives the location of the problem and the likely encoding. Files in other encodings are
converted as they are read, so tokenizers only see UTF-8.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import BinaryIO

from faultline_common.files.redaction import printable
from wc.inputs import storage
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text.charset import WIDE, is_wide, likely_encoding, looks_like_utf8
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
#: How many bytes to sample when guessing the encoding.
NEAR_BYTES = 4096
#: Maximum number of bytes to reread in order to find the line number.
SEARCHED_BYTES = 16 << 20
#: How much of the offending word to show, so that the user can check the guessed encoding.
WORD_BYTES = 30
NEWLINE = b"\n"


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
    mark = _ANY_MARK.match(first)
    return (_MARKS[mark[0]], mark.end()) if mark else (encoding, 0)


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
            if _is_evidently_utf8(self._path, piece):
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


def _invalid(codec: str, offset: int) -> str:
    """Explain that a file cannot be decoded. The caller puts the path in front."""
    return (
        f"is not valid {codec} at byte {offset}. Check the encoding, fix the file, or use "
        "--encoding-errors replace."
    )


def _really_utf8(codec: str) -> str:
    """Explain why a UTF-8 file is rejected. The caller puts the path in front."""
    return (
        f"looks like UTF-8, so --encoding {codec} would garble it. Leave out --encoding, and use "
        f"a separate job for any files that really are {codec}."
    )


def _is_evidently_utf8(path: str, excerpt: bytes) -> bool:
    """Return True if an excerpt looks like UTF-8, and the start of its file agrees.

    The excerpt alone is not enough, because a few bytes can be valid UTF-8 by coincidence.
    """
    if not looks_like_utf8(excerpt):
        return False
    with open_content(path) as content:
        return looks_like_utf8(content.read(SAMPLE_BYTES) + excerpt)


def refusal(path: str, content: bytes, reading: Reading) -> str:
    """Explain why a file cannot be decoded, or return "" if it looks valid.

    ``content`` holds the first HEAD_BYTES of the decompressed file.
    """
    codec, mark = codec_of(content, reading.encoding)
    at = _first_invalid(content, codec)
    if at is None and not codec and 0 not in content:  # a fast path for ordinary UTF-8
        return ""
    text = content.decode(codec or "utf-8", "replace")
    if not mark and (reason := _mismatch(path, content, text, codec)):
        return reason
    if reading.errors == "strict" and at is not None:
        return _invalid(codec, at) if codec else _not_utf8(at, content)
    if codec not in WIDE and 0 in content and _first_invalid(content, "") is not None:
        return "is not a text file. It contains null bytes and is not valid UTF-8."
    if text.count("\0") > len(text) // 2:
        return (
            "is not a text file. It starts with mostly null bytes, so it may be a database or "
            "a file corrupted by a crash."
        )
    return ""


def _mismatch(path: str, content: bytes, text: str, codec: str) -> str:
    """Detect a file that ``codec`` would turn into nonsense, even if it raises no error."""
    has_spaces = " " in text or "\n" in text
    if codec in WIDE and has_spaces and "\0" not in text:
        return ""
    if is_wide(content) and (likely := likely_encoding(content) or WIDE[0]) != codec:
        return f"looks like {likely} without a byte order mark. {_suggestion(likely)}"
    lost_spaces = not has_spaces and (b" " in content or b"\n" in content) and content.isascii()
    if codec and (lost_spaces or _is_evidently_utf8(path, content)):
        return _really_utf8(codec)
    return ""


def _first_invalid(content: bytes, codec: str) -> int | None:
    is_whole = len(content) < HEAD_BYTES
    try:
        codecs.getincrementaldecoder(codec or "utf-8")().decode(content, is_whole)
    except UnicodeDecodeError as error:
        return error.start
    return None


def _not_utf8(offset: int, content: bytes, begin: int = 0) -> str:
    """Describe where a file contains invalid UTF-8 and how to fix it.

    ``content`` is an excerpt that starts at byte ``begin`` and includes the invalid byte at
    ``offset``. If ``begin`` is 0, the message also gives the line number.
    """
    at = offset - begin
    before = content[:at]
    place = f"byte {offset}" + ("" if begin else f", line {before.count(NEWLINE) + 1}")
    text = content.decode(errors="replace")
    not_ascii = len(text) - len(text.encode("ascii", "ignore"))
    if not_ascii >= 2 * text.count("\ufffd") or content.startswith(MARK):
        return (
            f"is not valid UTF-8 at {place}, but the surrounding text is valid. Fix the file, or "
            "use --encoding-errors replace."
        )
    line = before.rfind(NEWLINE) + 1
    if encoding := likely_encoding(content[line:][:NEAR_BYTES]):
        begun = before[line:].split()[-1] if before[line:][-1:].strip() else b""
        rest = content[at:][:WORD_BYTES].split()[:1]
        reads = b"".join([begun, *rest])[:WORD_BYTES].decode(encoding, "ignore")
        return (
            f"is not valid UTF-8 at {place}. The encoding is probably {encoding}. If so, "
            f"the word at that position is {reads!r}. {_suggestion(encoding)}"
        )
    return (
        f"is not valid UTF-8 at {place}. Check that it is a text file and find out its encoding. "
        f"{_suggestion('NAME')}"
    )


def explain_invalid_utf8(path: str, offset: int) -> str:
    """Describe the invalid UTF-8 at byte ``offset``, rereading the file for context."""
    try:
        with open_content(path) as content:
            begin = 0
            if offset > SEARCHED_BYTES:
                begin = content.seek(offset - NEAR_BYTES)
            return _not_utf8(offset, content.read(offset - begin + NEAR_BYTES), begin)
    except (OSError, Damaged):  # for example, compressed files are not seekable
        return f"is not valid UTF-8 at byte {offset}."


def _suggestion(encoding: str) -> str:
    """Tell the user how to read a file that is in ``encoding``."""
    return f"To read it, start the job with --encoding {encoding}."
