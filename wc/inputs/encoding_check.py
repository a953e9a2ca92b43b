"""Check that a file is text in the expected encoding.

If it is not, the message gives the location of the problem and the likely encoding.
"""

from __future__ import annotations

import codecs

from wc.inputs import storage, transcoding
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.inputs.encodings import MARK, codec_of, compression
from wc.jobs.job_options import Reading
from wc.text.charset import WIDE, is_wide, likely_encoding

#: How many bytes to sample when guessing the encoding.
NEAR_BYTES = 4096
#: Maximum number of bytes to reread in order to find the line number.
SEARCHED_BYTES = 16 << 20
#: How much of the offending word to show, so that the user can check the guessed encoding.
WORD_BYTES = 30
NEWLINE = b"\n"


def refusal(path: str, content: bytes, reading: Reading, *, is_whole: bool) -> str:
    """Explain why a file cannot be decoded, or return "" if it looks valid.

    ``content`` is the start of the decompressed file, or all of it if ``is_whole`` is true.
    """
    codec, mark = codec_of(content, reading.encoding)
    at = _first_invalid(content, codec, is_whole)
    if at is None and not codec and 0 not in content:  # a fast path for ordinary UTF-8
        return ""
    text = content.decode(codec or "utf-8", "replace")
    if not mark and (reason := _mismatch(path, content, text, codec)):
        return reason
    if reading.errors == "strict" and at is not None:
        return transcoding.invalid(codec, at) if codec else _not_utf8(at, content)
    if codec not in WIDE and 0 in content and _first_invalid(content, "", is_whole) is not None:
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
    if codec and (lost_spaces or transcoding.is_evidently_utf8(path, content)):
        return transcoding.is_utf8(codec)
    return ""


def _first_invalid(content: bytes, codec: str, final: bool) -> int | None:
    try:
        if codec:
            codecs.getincrementaldecoder(codec)().decode(content, final)
        else:
            codecs.utf_8_decode(content, "strict", final)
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
        with storage.open_file(path) as file:
            kind = compression(file.read(NEAR_BYTES))
            file.seek(0)
            packed = kind in DECOMPRESSORS
            content = decompressed(file, kind) if packed else storage.buffered(file)
            begin = 0
            if offset > SEARCHED_BYTES:
                begin = content.seek(offset - NEAR_BYTES)
            return _not_utf8(offset, content.read(offset - begin + NEAR_BYTES), begin)
    except (OSError, Damaged):  # for example, compressed files are not seekable
        return f"is not valid UTF-8 at byte {offset}."


def _suggestion(encoding: str) -> str:
    """Tell the user how to read a file that is in ``encoding``."""
    return f"To read it, start the job with --encoding {encoding}."
