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
    codec, mark_bytes = codec_of(content, reading.encoding)
    invalid_offset = _first_invalid(content, codec)
    is_valid_utf8 = not codec and invalid_offset is None
    has_null_bytes = 0 in content
    if is_valid_utf8 and not has_null_bytes:  # a fast path for ordinary files
        return ""

    text = content.decode(codec or "utf-8", "replace")
    is_codec_certain = mark_bytes > 0  # the file has a byte order mark
    if not is_codec_certain and (reason := _mismatch(path, content, text, codec)):
        return reason

    if reading.errors == "strict" and invalid_offset is not None:
        return _invalid(codec, invalid_offset) if codec else _not_utf8(invalid_offset, content)
    return _explain_null_bytes(content, text, codec)


def _explain_null_bytes(content: bytes, text: str, codec: str) -> str:
    """Return an error message if null bytes show that a file is binary, or else ""."""
    has_stray_nulls = codec not in WIDE and b"\0" in content  # nulls are normal in UTF-16 and -32
    if has_stray_nulls and _first_invalid(content, "utf-8") is not None:
        return "is not a text file. It contains null bytes and is not valid UTF-8."

    if text.count("\0") > len(text) // 2:
        return (
            "is not a text file. It starts with mostly null bytes, so it may be a database or "
            "a file corrupted by a crash."
        )
    return ""


def _mismatch(path: str, content: bytes, text: str, codec: str) -> str:
    """Explain that a file is evidently not encoded with ``codec``, or return "".

    Decoding with the wrong codec can give nonsense without raising an error. ``content`` is the
    start of the file, and ``text`` is the decoded content. An empty ``codec`` means UTF-8.
    """
    has_spaces = " " in text or "\n" in text
    looks_like_text = has_spaces and "\0" not in text
    if codec in WIDE and looks_like_text:  # UTF-16 or UTF-32 was the right choice
        return ""

    # Is the file in UTF-16 or UTF-32, although we expected another encoding?
    if is_wide(content):
        likely_codec = likely_encoding(content) or "utf-16-le"
        if likely_codec != codec:
            advice = _suggestion(likely_codec)
            return f"looks like {likely_codec} without a byte order mark. {advice}"

    # Is the file in UTF-8, although --encoding names another encoding?
    if codec:
        # For example, ASCII text loses its spaces when it is decoded as UTF-16.
        has_lost_spaces = not has_spaces and _is_ascii_with_spaces(content)
        if has_lost_spaces or _is_evidently_utf8(path, content):
            return _really_utf8(codec)
    return ""


def _is_ascii_with_spaces(content: bytes) -> bool:
    return content.isascii() and (b" " in content or b"\n" in content)


def _first_invalid(content: bytes, codec: str) -> int | None:
    """Return the offset of the first invalid byte in the start of a file, if there is one."""
    is_whole = len(content) < HEAD_BYTES  # otherwise, the last character may be cut off
    decoder = codecs.getincrementaldecoder(codec or "utf-8")()
    try:
        decoder.decode(content, final=is_whole)
    except UnicodeDecodeError as error:
        return error.start
    return None


def _not_utf8(offset: int, excerpt: bytes, excerpt_start: int = 0) -> str:
    """Describe where a file contains invalid UTF-8 and how to fix it.

    ``excerpt`` begins at byte ``excerpt_start`` of the file, and includes the invalid byte at
    ``offset``. If it begins at byte 0, the message also gives the line number.
    """
    index = offset - excerpt_start
    place = f"byte {offset}"
    if excerpt_start == 0:
        place += f", line {excerpt.count(NEWLINE, 0, index) + 1}"

    if _is_mostly_utf8(excerpt):
        return (
            f"is not valid UTF-8 at {place}, but the surrounding text is valid. Fix the file, or "
            "use --encoding-errors replace."
        )

    line_start = excerpt.rfind(NEWLINE, 0, index) + 1
    encoding = likely_encoding(excerpt[line_start : line_start + NEAR_BYTES])
    if not encoding:
        return (
            f"is not valid UTF-8 at {place}. Check that it is a text file and find out its "
            f"encoding. {_suggestion('NAME')}"
        )

    word = _word_at(excerpt, index).decode(encoding, "ignore")
    return (
        f"is not valid UTF-8 at {place}. The encoding is probably {encoding}. If so, "
        f"the word at that position is {word!r}. {_suggestion(encoding)}"
    )


def _is_mostly_utf8(excerpt: bytes) -> bool:
    """Return True if there is a UTF-8 mark, or at least half the non-ASCII characters are valid."""
    text = excerpt.decode(errors="replace")
    non_ascii = len(text) - len(text.encode("ascii", "ignore"))
    invalid = text.count("\ufffd")
    return non_ascii >= 2 * invalid or excerpt.startswith(MARK)


def _word_at(data: bytes, index: int) -> bytes:
    """Return up to WORD_BYTES of the word that includes the byte at ``index``."""
    before = data[:index]
    starts_earlier = bool(before) and not before[-1:].isspace()
    word = before.rsplit(maxsplit=1)[-1] if starts_earlier else b""

    if following_words := data[index : index + WORD_BYTES].split():
        word += following_words[0]
    return word[:WORD_BYTES]


def explain_invalid_utf8(path: str, offset: int) -> str:
    """Describe the invalid UTF-8 at byte ``offset``, rereading the file for context."""
    try:
        with open_content(path) as content:
            # Read from the start, which gives the line number, unless that would take too long.
            excerpt_start = 0
            if offset > SEARCHED_BYTES:
                excerpt_start = content.seek(offset - NEAR_BYTES)
            excerpt = content.read(offset + NEAR_BYTES - excerpt_start)
            return _not_utf8(offset, excerpt, excerpt_start)
    except (OSError, Damaged):  # for example, compressed files are not seekable
        return f"is not valid UTF-8 at byte {offset}."


def _suggestion(encoding: str) -> str:
    """Tell the user how to read a file that is in ``encoding``."""
    return f"To read it, start the job with --encoding {encoding}."
