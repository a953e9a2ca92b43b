"""Check the first few kilobytes of each input file before a job is created.

Files that are not text in the expected encoding are rejected, with advice on how to read them.
"""

from __future__ import annotations

import io
import re
import tarfile
import zlib
from contextlib import suppress

from wc.inputs import csv_check, encodings, json_check
from wc.inputs.csv_reader import holds_json
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.inputs.encodings import HEAD_BYTES, codec_of, compression
from wc.jobs.findings import LFS_POINTER, Findings
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text import tokenizers
from wc.text.charset import WIDE, extends_ascii, is_wide

#: How much to decompress when checking a compressed file that is smaller than HEAD_BYTES.
SMALL_BYTES = 1 << 20
#: The possible sizes of a Git LFS pointer, in bytes.
POINTER_SIZES = range(120, 1024)
_POINTER = re.compile(
    rb"version https://git-lfs\.github\.com/spec/v1\r?\n"
    rb"(ext-.*\n)*oid sha256:[0-9a-f]{64}\r?\nsize \d+\s*"
)

_SAVE_AS_TEXT = "Open it and save it as plain text in UTF-8."
_EXPORT = "Export its text as plain text or CSV."


def _table(kind: str, command: str) -> str:
    return f"is {kind}. Convert it to CSV, for example with `{command} > FILE.csv`."


def _data_frame(kind: str, frame: str, modules: str = "pandas") -> str:
    script = f"import sys, {modules}; {frame}.to_csv(sys.stdout, index=False)"
    return _table(kind, f'python -c "{script}"')


def _compressed(name: str, command: str) -> str:
    return (
        f"is compressed with {name}, which is not supported. Decompress it with "
        f"`{command} > OUTPUT`, or write it again with gzip or zstd."
    )


def _decompress_with(module: str, function: str = "decompress", arguments: str = "") -> str:
    call = f"{module}.{function}(sys.stdin.buffer.read(){arguments})"
    return f'python -c "import sys, {module}; sys.stdout.buffer.write({call})" < FILE'


_ZLIB = _compressed("Deflate", _decompress_with("zlib"))
#: The messages for compressed files without a signature, by their extension.
_EXTENSIONS = {
    "deflate": _compressed("Deflate", _decompress_with("zlib", arguments=", -15")),
    "snappy": _compressed("Snappy", _decompress_with("cramjam", "snappy.decompress_raw")),
    "lz4": _compressed("LZ4", _decompress_with("lz4.block")),
    "br": _compressed("Brotli", "brotli -dc FILE"),
}
#: The control characters that text does not have, apart from null.
_CONTROL = re.compile(rb"[\x01-\x07\x0e-\x19]")

#: Signatures of unsupported formats, with their error messages. The first match wins.
_SIGNATURES = {
    rb"PK\x03\x04.*\0word/": f"is a Word document. {_SAVE_AS_TEXT}",
    rb"PK\x03\x04.*\0xl/": "is an Excel workbook. Open it and save it as CSV in UTF-8.",
    rb"PK\x03\x04.*(\[Content|opendocument)": f"is an Office document. {_SAVE_AS_TEXT}",
    rb"PK(\x03\x04|\x05\x06)": "is a zip archive. Extract it and count the files inside.",
    rb"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1": f"is a legacy Office document. {_SAVE_AS_TEXT}",
    rb"\{\\rtf": f"is a Rich Text Format document. {_SAVE_AS_TEXT}",
    rb"%PDF-": "is a PDF document. Extract its text first, for example with `pdftotext`.",
    rb"PAR1\x15": _data_frame("a Parquet file", "pandas.read_parquet('FILE')"),
    rb"ARROW1\0\0|FEA1\0\0\0\0": _data_frame(
        "an Arrow or Feather file", "pandas.read_feather('FILE')"
    ),
    rb"\xff{4}...\0.\0\0\0|...\0\x10\0{5}\n\0\x0c\0": _data_frame(  # since and before Arrow 0.15
        "an Arrow stream", "pyarrow.ipc.open_stream('FILE').read_pandas()", "pyarrow"
    ),
    rb"ORC(\n.{1,12}|.[\0-\x08])\0": _data_frame("an ORC file", "pandas.read_orc('FILE')"),
    rb"Obj\x01": _data_frame(
        "an Avro file", "pandas.DataFrame(fastavro.reader(open('FILE', 'rb')))", "pandas, fastavro"
    ),
    rb"SQLite format 3\0": _table(
        "an SQLite database", "sqlite3 -csv -header FILE 'SELECT * FROM my_table'"
    ),
    rb".{8}DUCK..\0{6}": _table("a DuckDB database", "duckdb -csv FILE 'FROM my_table'"),
    rb"\x89HDF\r\n\x1a\n": f"is an HDF5 file. {_EXPORT}",
    rb"\x93NUMPY[\1-\3]\0": f"is a NumPy array. {_EXPORT}",
    rb"\x80[\4\5]\x95": f"is a Python pickle. {_EXPORT}",
    rb"\x04\x22\x4d\x18|\x02\x21\x4c\x18": _compressed("LZ4", "lz4 -dc FILE"),
    rb"\xff\x06\0\0sNaPpY": _compressed("Snappy", _decompress_with("cramjam", "snappy.decompress")),
    rb"\]\0\0..(\xff{8}|.{5}\0{3})": _compressed("LZMA", "xz -dc FILE"),
    rb"((?!\0{4})\0[\0-\4]..){2}[^\0]": _compressed(  # a block's size before and after compression
        "Hadoop's Snappy, LZ4 or LZO codec", "hadoop fs -text FILE"
    ),
    rb"7z\xbc\xaf\x27\x1c|Rar!\x1a\x07|LZIP|\x1f\x9d|\x82SNAPPY\0|LZ4Block|\x89LZO\0": (
        "uses an unsupported compression format. Decompress it first."
    ),
}
_FORMATS = [(re.compile(start, re.DOTALL), text) for start, text in _SIGNATURES.items()]
#: Signatures of formats that can be mistaken for text.
_ASCII_FORMATS = (b"PK\x03\x04", b"PK\x05\x06", b"%PDF-", b"{\\rtf", b"BZh", b"Obj\x01")


def examine(
    path: str, head: bytes, reading: Reading, findings: Findings | None = None
) -> tuple[Compression, bool, str]:
    """Check the start of a file and return (format, whether it must be read whole, error message).

    ``head`` holds the file's first few kilobytes. The message is empty if the file is valid, and
    otherwise forms a sentence with the path in front. Because every input file is checked, there is
    a fast path for plain ASCII.

    Raises OSError if the file cannot be read.
    """
    tokenizer = tokenizers.tokenizer(reading.tokenizer)
    kind: Compression = "none"
    if _POINTER.fullmatch(head):
        if reading.has_records:  # The pointer does not have the column.
            return kind, True, LFS_POINTER
        if findings:
            findings.lfs_pointers.add(path)
    content, codec, reason = head, "", ""
    try:
        if reading.encoding or not _is_ascii_text(head) or path.endswith(".snappy"):
            if (kind := compression(head)) in DECOMPRESSORS:
                content = _decompressed_head(path, head, kind)
            codec, _ = codec_of(content, reading.encoding)
            reason = _other_format(kind, content) or _not_text(path, content, reading)
            if findings and codec in WIDE:
                findings.utf16 = True
        can_split = not codec or codec in WIDE or extends_ascii(codec)
        if tokenizer.splittable and not reading.by_field:
            if findings:
                csv_check.look_for_table(path, content, codec, findings)
        elif holds_json(content.decode(codec or "utf-8", "replace"), reading):
            reason = reason or json_check.refusal(path, content, reading, findings)
        else:
            can_split = can_split and reading.csv_rules >= 4 and codec not in WIDE
            reason = reason or csv_check.refusal(path, kind, content, reading, findings)
    except Damaged as error:
        return kind, True, f"cannot be decompressed. {error}"
    return kind, kind in DECOMPRESSORS or not can_split, reason


def _is_ascii_text(content: bytes) -> bool:
    return content.isascii() and 0 not in content and not content.startswith(_ASCII_FORMATS)


def _other_format(kind: Compression, content: bytes) -> str:
    for start, text in _FORMATS:
        if start.match(content):
            return f"{text} Run `{kind} -d` on it first." if kind in DECOMPRESSORS else text
    if kind in DECOMPRESSORS and (inner := compression(content)) in DECOMPRESSORS:
        return f"is compressed twice. Run `{kind} -d` on it and count the resulting {inner} file."
    if 0 in content and _is_tar(content):
        return "is a tar archive. Extract it and count the files inside."
    return _ZLIB if _is_zlib(content) else ""


def _not_text(path: str, content: bytes, reading: Reading) -> str:
    """Explain why a file without a known signature cannot be decoded, or return ""."""
    reason = encodings.refusal(path, content, reading)
    codec, mark = codec_of(content, reading.encoding)
    by_name = _EXTENSIONS.get(path.rpartition(".")[2])
    if not (reason or by_name) or mark or codec in WIDE or is_wide(content):
        return reason
    controls = len(_CONTROL.findall(content))
    if by_name and controls:
        return by_name
    if controls > 1 + len(content) // 50:  # In random bytes, 7% are such characters.
        return "is not a text file. If it is compressed, decompress it first."
    return reason


def _is_zlib(content: bytes) -> bool:
    """Recognize zlib by decompressing it, because text can also start with its two-byte header."""
    if not re.match(rb"x[\x01^\x9c\xda]", content):
        return False
    try:
        (stream := zlib.decompressobj()).decompress(content)
    except zlib.error:
        return False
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
