"""Check the first few kilobytes of each input file before a job is created.

Files that are not UTF-8 text are rejected with instructions for converting them. Conversion is left
to the user so that other programs can read the converted copy too.
"""

from __future__ import annotations

import codecs
import io
import os
import re
import tarfile
from collections.abc import Callable
from contextlib import suppress

from wc.inputs import storage, tables
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.inputs.encodings import compression
from wc.inputs.not_utf8 import conversion, not_utf8
from wc.jobs.manifests.splits import Compression
from wc.text.charset import is_wide, likely_encoding

#: How many bytes to examine at the start of a file.
BYTES = 4096
#: How much to decompress when checking a compressed file that is smaller than BYTES.
SMALL_BYTES = 1 << 20

_SAVE_AS_TEXT = "Open it and save it as plain text in UTF-8."
#: Signatures of unsupported formats, with their error messages. The first match wins.
_FORMATS = tuple(
    (re.compile(start, re.DOTALL), text)
    for start, text in (
        (rb"PK\x03\x04.*\0word/", f"is a Word document. {_SAVE_AS_TEXT}"),
        (rb"PK\x03\x04.*\0xl/", "is an Excel workbook. Open it and save it as CSV in UTF-8."),
        (rb"PK\x03\x04.*(\[Content|opendocument)", f"is an Office document. {_SAVE_AS_TEXT}"),
        (rb"PK(\x03\x04|\x05\x06)", "is a zip archive. Extract it and count the files inside."),
        (rb"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", f"is a legacy Office document. {_SAVE_AS_TEXT}"),
        (rb"\{\\rtf", f"is a Rich Text Format document. {_SAVE_AS_TEXT}"),
        (rb"%PDF-", "is a PDF document. Extract its text first, for example with `pdftotext`."),
        (
            rb"7z\xbc\xaf\x27\x1c|Rar!\x1a\x07|LZIP|\x04\x22\x4d\x18|\x1f\x9d",
            "uses an unsupported compression format. Decompress it first.",
        ),
    )
)
#: Signatures of formats that can be mistaken for text.
_ASCII_FORMATS = (b"PK\x03\x04", b"PK\x05\x06", b"%PDF-", b"{\\rtf", b"BZh")
_MARKS = (
    (b"\xff\xfe\0\0", "UTF-32"),
    (b"\0\0\xfe\xff", "UTF-32"),
    (b"\xff\xfe", "UTF-16"),
    (b"\xfe\xff", "UTF-16"),
)


def _tweets_refusal(path: str, kind: Compression, content: bytes) -> str:
    if len(content) < BYTES:
        return tables.refusal(content, None)
    if kind in DECOMPRESSORS:  # reaching the end would take as long as counting the file
        return tables.refusal(content, b"")
    with storage.open_file(path) as file:
        file.seek(-BYTES, os.SEEK_END)
        return tables.refusal(content, file.read(BYTES))


#: Extra checks for specific tokenizers. Each takes a text file's path, compression and first bytes,
#: and returns the reason for rejecting the file, or "" to accept it.
_BY_TOKENIZER: dict[str, Callable[[str, Compression, bytes], str]] = {"tweets-csv": _tweets_refusal}


def examine(
    path: str, head: bytes, tokenizer: str, errors: str = "strict"
) -> tuple[Compression, str]:
    """Check the start of a file and return (compression format, error message).

    ``head`` holds the file's first few kilobytes. The message is empty if the file is valid.
    Because every input file is checked, there is a fast path for plain ASCII.

    Raises OSError if the file cannot be read.
    """
    kind, content = compression(head) if (special := not _is_ascii_text(head)) else "none", head
    if kind in DECOMPRESSORS:
        try:
            content = _decompressed_head(path, head, kind)
        except Damaged as error:
            return kind, f"cannot be decompressed. {error}"
    if special or tokenizer in _BY_TOKENIZER:
        return kind, refusal(path, kind, content, tokenizer, errors)
    return kind, ""


def _is_ascii_text(content: bytes) -> bool:
    return content.isascii() and 0 not in content and not content.startswith(_ASCII_FORMATS)


def refusal(
    path: str, kind: Compression, content: bytes, tokenizer: str, errors: str = "strict"
) -> str:
    """Explain why a file cannot be counted and how to fix it, or return "" if it looks valid.

    ``content`` is the start of the decompressed file. If it is shorter than BYTES, it is taken to
    be the whole file. Invalid UTF-8 is accepted if ``errors`` is "replace". The caller puts the
    path in front of the result to form a sentence.
    """
    if not _is_ascii_text(content):
        reason = _other_format(kind, content) or _other_encoding(path, kind, content, errors)
        if reason:
            return reason
    check = _BY_TOKENIZER.get(tokenizer)
    return check(path, kind, content) if check else ""


def _other_format(kind: Compression, content: bytes) -> str:
    for start, text in _FORMATS:
        if start.match(content):
            return text
    if kind in DECOMPRESSORS and (inner := compression(content)) in DECOMPRESSORS:
        return f"is compressed twice. Run `{kind} -d` on it and count the resulting {inner} file."
    if 0 in content and _is_tar(content):
        return "is a tar archive. Extract it and count the files inside."
    return ""


def _other_encoding(path: str, kind: Compression, content: bytes, errors: str) -> str:
    encoding = next((name for mark, name in _MARKS if content.startswith(mark)), "")
    if not encoding and is_wide(content):
        encoding = likely_encoding(content) or "UTF-16LE"
    if encoding:
        return f"is {encoding}, not UTF-8. {conversion(path, kind, encoding)}"
    try:
        codecs.utf_8_decode(content, "strict", len(content) < BYTES)
    except UnicodeDecodeError as error:
        if errors == "strict":
            return not_utf8(path, kind, error.start, content)
        if 0 in content:
            return "is not a text file. It contains null bytes and is not valid UTF-8."
    if content.count(0) > len(content) // 2:
        return (
            "is not a text file. It starts with mostly null bytes, so it may be a database or "
            "a file corrupted by a crash."
        )
    return ""


def _is_tar(content: bytes) -> bool:
    try:
        tarfile.TarInfo.frombuf(content[: tarfile.BLOCKSIZE], "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        return False
    return True


def _decompressed_head(path: str, head: bytes, kind: Compression) -> bytes:
    """Decompress the start of a file. Small files are decompressed fully to detect corruption."""
    if len(head) < BYTES:
        return decompressed(io.BytesIO(head), kind).read(SMALL_BYTES)[:BYTES]
    with suppress(Damaged):  # ``head`` may not contain enough data
        return decompressed(io.BytesIO(head), kind).read(BYTES)
    with storage.open_file(path) as file:
        return decompressed(file, kind).read(BYTES)
