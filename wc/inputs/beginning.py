"""The examination of a file's beginning, before a job with it exists.

A file that is no UTF-8 text is refused with the cause and the remedy: other programs can read the
converted copy, too.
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

#: Number of first bytes that are examined.
BYTES = 4096
#: Maximum number of decompressed bytes of a smaller file that are checked.
SMALL_BYTES = 1 << 20

_SAVE_AS_TEXT = "Open it and save it as plain text in UTF-8."
#: Formats by the first bytes, with what the file is and what to do; the first that matches counts.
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
#: Beginnings of formats that may look like text.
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
    if kind in DECOMPRESSORS:  # its end would take as long as counting it
        return tables.refusal(content, b"")
    with storage.open_file(path) as file:
        file.seek(-BYTES, os.SEEK_END)
        return tables.refusal(content, file.read(BYTES))


#: Further checks, of single tokenizers: each gets the path, the compression and the beginning of a
#: file that is text, and returns its refusal, or "".
_BY_TOKENIZER: dict[str, Callable[[str, Compression, bytes], str]] = {"tweets-csv": _tweets_refusal}


def examine(
    path: str, head: bytes, tokenizer: str, errors: str = "strict"
) -> tuple[Compression, str]:
    """Return how a file with the first bytes ``head`` (BYTES, or all it has) is stored, and why it
    is refused, or "". Raises OSError.

    Planning calls this for each file: most are ASCII, and need no further search.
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
    """Return why a file cannot be counted, as its beginning shows, and what to do; "" if it can.

    ``content``: the file's first BYTES bytes, decompressed; if there are fewer, it is the whole
    file. ``kind``: how the file is stored. ``errors``: "replace" accepts text that is not UTF-8.
    The answer continues a sentence that begins with the path.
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
    """Return the first BYTES bytes of the content. A small file is checked to its end."""
    if len(head) < BYTES:
        return decompressed(io.BytesIO(head), kind).read(SMALL_BYTES)[:BYTES]
    with suppress(Damaged):  # it ends too early
        return decompressed(io.BytesIO(head), kind).read(BYTES)
    with storage.open_file(path) as file:
        return decompressed(file, kind).read(BYTES)
