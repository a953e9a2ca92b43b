"""Check that the start of a file is text in the expected encoding."""

from __future__ import annotations

import codecs

from wc.inputs import transcoding
from wc.inputs.encodings import codec_of
from wc.inputs.not_utf8 import not_utf8, suggestion
from wc.jobs.reading import Reading
from wc.text.charset import WIDE, is_wide, likely_encoding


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
        return transcoding.invalid(codec, at) if codec else not_utf8(at, content)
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
        return f"looks like {likely} without a byte order mark. {suggestion(likely)}"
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
