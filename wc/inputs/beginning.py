"""Check the first few kilobytes of each input file before a job is created.

Files that are not text in the expected encoding are rejected, with advice on how to read them.
"""

from __future__ import annotations

import io
import re
import tarfile
import zlib
from contextlib import suppress
from typing import NamedTuple

from wc.inputs import csv_check, encodings, json_check
from wc.inputs.csv_reader import holds_json
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.inputs.encodings import HEAD_BYTES, codec_of, compression
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text import tokenizers
from wc.text.charset import WIDE, extends_ascii

#: How much to decompress when checking a compressed file that is smaller than HEAD_BYTES.
SMALL_BYTES = 1 << 20
_POINTER = re.compile(
    rb"version https://git-lfs\.github\.com/spec/v1\r?\n"
    rb"(ext-.*\n)*oid sha256:[0-9a-f]{64}\r?\nsize \d+\s*"
)

_LFS_POINTER = (
    "is a Git LFS pointer, not the real file. Run `git lfs pull` in its repository to download "
    "the content, or leave the file out of --input."
)
_EXPORT = "Export its content as plain text or CSV."
_EXTRACT = "Extract it and count the files inside."
_COMPRESSED = (
    "is compressed in an unsupported format. Decompress it, or compress it again with gzip, "
    "bzip2, xz or zstd."
)

#: The first two bytes of a zlib stream, for each level of compression.
_ZLIB_HEADERS = (b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda")
#: The extensions of compressed files that have no signature.
_EXTENSIONS = (".deflate", ".snappy", ".lz4", ".br")
#: The control characters that text does not have, apart from null.
_CONTROL = re.compile(rb"[\x01-\x07\x0e-\x19]")

#: Signatures of unsupported formats, with their error messages. The first match wins. Other binary
#: files are refused for their null bytes.
_SIGNATURES = {
    rb"PK\x03\x04.*(\0word/|\0xl/|\[Content|opendocument)": f"is an Office document. {_EXPORT}",
    rb"PK(\x03\x04|\x05\x06)": f"is a zip archive. {_EXTRACT}",
    rb"\{\\rtf": f"is a Rich Text Format document. {_EXPORT}",
    rb"%PDF-": "is a PDF document. Extract its text first, for example with `pdftotext`.",
    rb"PAR1\x15": f"is a Parquet file. {_EXPORT}",
    rb"ARROW1\0\0|FEA1\0\0\0\0|...\0\x10\0{5}\n\0\x0c\0": f"is an Arrow file. {_EXPORT}",
    rb"ORC(\n.{1,12}|.[\0-\x08])\0": f"is an ORC file. {_EXPORT}",
    rb"Obj\x01": f"is an Avro file. {_EXPORT}",
    rb"SQLite format 3\0|.{8}DUCK..\0{6}": f"is a database. {_EXPORT}",
    rb"\x04\x22\x4d\x18|\x02\x21\x4c\x18|LZ4Block": _COMPRESSED,  # LZ4
    rb"((?!\0{4})\0[\0-\4]..){2}[^\0]": _COMPRESSED,  # the sizes of a block in Hadoop's codecs
    rb"7z\xbc\xaf\x27\x1c|Rar!\x1a\x07|LZIP|\x1f\x9d": _COMPRESSED,
}
_FORMATS = [(re.compile(start, re.DOTALL), text) for start, text in _SIGNATURES.items()]
#: Signatures of formats that can be mistaken for text.
_ASCII_FORMATS = (b"PK\x03\x04", b"PK\x05\x06", b"%PDF-", b"{\\rtf", b"BZh", b"Obj\x01")


class Examination(NamedTuple):
    """What the start of a file shows.

    - ``compression``: the file's format.
    - ``whole``: True if the file cannot be divided into splits.
    - ``problem``: "" if the file is valid. Otherwise, it forms a sentence with the path in front.
    """

    compression: Compression
    whole: bool
    problem: str


def examine(
    path: str, head: bytes, reading: Reading, findings: Findings | None = None
) -> Examination:
    """Check a file, given ``head``, its first few kilobytes. Raises OSError if it is unreadable."""
    tokenizer = tokenizers.tokenizer(reading.tokenizer)
    if _POINTER.fullmatch(head):
        return Examination("none", whole=True, problem=_LFS_POINTER)

    is_read_as_records = reading.by_field or not tokenizer.splittable
    try:
        start = _decode_start(path, head, reading)
        if is_read_as_records:
            return _examine_records(path, start, reading, findings)
    except Damaged as error:
        problem = f"cannot be decompressed. {error}"
        return Examination(compression(head), whole=True, problem=problem)

    # The file is counted as plain text, so the user should hear if it looks like CSV or JSON.
    if findings:
        csv_check.look_for_table(path, start.content, start.codec, findings)
    return Examination(start.compression, start.must_be_whole, start.problem)


class _Start(NamedTuple):
    """The decompressed start of a file, with the reason why it is not readable text, if any."""

    content: bytes
    compression: Compression = "none"
    codec: str = ""
    problem: str = ""

    @property
    def must_be_whole(self) -> bool:
        """Whether the compression or encoding prevents reading from the middle of the file."""
        if self.compression in DECOMPRESSORS:
            return True
        if not self.codec or self.codec in WIDE:
            return False
        return not extends_ascii(self.codec)


def _decode_start(path: str, head: bytes, reading: Reading) -> _Start:
    """Detect a file's compression and encoding, and check that it is text. May raise Damaged."""
    # Every input file is checked, so there is a fast path for plain ASCII.
    if not reading.encoding and _is_plain_ascii(path, head):
        return _Start(head)

    kind = compression(head)
    content = _decompressed_head(path, head, kind) if kind in DECOMPRESSORS else head
    codec, _ = codec_of(content, reading.encoding)
    problem = _other_format(path, kind, content, codec) or encodings.refusal(path, content, reading)
    return _Start(content, kind, codec, problem)


def _examine_records(
    path: str, start: _Start, reading: Reading, findings: Findings | None
) -> Examination:
    """Check the first records of a file that is read as JSON Lines or CSV."""
    text = start.content.decode(start.codec or "utf-8", "replace")
    is_json = holds_json(text, reading)

    if start.problem:
        problem = start.problem
    elif is_json:
        problem = json_check.refusal(path, start.content, reading, findings)
    else:
        problem = csv_check.refusal(path, start.compression, start.content, reading, findings)

    # CSV can only be divided if a quote takes one byte.
    can_divide_records = is_json or start.codec not in WIDE
    must_be_whole = start.must_be_whole or not can_divide_records
    return Examination(start.compression, must_be_whole, problem)


def _is_plain_ascii(path: str, head: bytes) -> bool:
    """Return True if a file starts with ASCII text, and is not in a format that looks like it."""
    if not head.isascii() or 0 in head:  # 0 is a null byte, which is faster to find than b"\0"
        return False
    return not head.startswith(_ASCII_FORMATS) and not path.endswith(".snappy")


def _other_format(path: str, kind: Compression, content: bytes, codec: str) -> str:
    """Explain that decompressed ``content`` is in a known format other than text, or return ""."""
    is_compressed = kind in DECOMPRESSORS
    for signature, message in _FORMATS:
        if signature.match(content):
            return f"{message} Run `{kind} -d` on it first." if is_compressed else message

    if is_compressed and (inner := compression(content)) in DECOMPRESSORS:
        return f"is compressed twice. Run `{kind} -d` on it and count the resulting {inner} file."
    if 0 in content and _is_tar(content):
        return f"is a tar archive. {_EXTRACT}"

    # A text file can have a name such as "corpus.pt.br", so also require control characters.
    has_compressed_name = path.endswith(_EXTENSIONS) and codec not in WIDE
    if _is_zlib(content) or (has_compressed_name and _CONTROL.search(content)):
        return _COMPRESSED
    return ""


def _is_zlib(content: bytes) -> bool:
    """Recognize zlib by decompressing it, because text can also start with its two-byte header."""
    if not content.startswith(_ZLIB_HEADERS):
        return False

    stream = zlib.decompressobj()
    try:
        stream.decompress(content)
    except zlib.error:
        return False

    # Short text can pass for the start of a stream, so require a whole stream or binary data.
    return stream.eof or bool(_CONTROL.search(content))


def _is_tar(content: bytes) -> bool:
    try:
        tarfile.TarInfo.frombuf(content[: tarfile.BLOCKSIZE], "utf-8", "surrogateescape")
    except tarfile.HeaderError:
        return False
    return True


def _decompressed_head(path: str, head: bytes, kind: Compression) -> bytes:
    """Decompress the start of a file. Small files are decompressed fully to detect corruption."""
    if len(head) < HEAD_BYTES:
        return decompressed(io.BytesIO(head), kind).read(SMALL_BYTES)[:HEAD_BYTES]
    with suppress(Damaged):  # ``head`` may not contain enough data
        return decompressed(io.BytesIO(head), kind).read(HEAD_BYTES)
    with encodings.open_content(path) as content:
        return content.read(HEAD_BYTES)
