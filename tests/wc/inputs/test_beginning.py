"""The planner reads the start of each file. If a file is not UTF-8 text, the error says why."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import tarfile
import zipfile
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest

from wc.inputs.encodings import explain_invalid_utf8
from wc.inputs.expand import InputError, expand
from wc.jobs.job_options import Reading

TEXT = "The mill is quiet. The miller counts sacks.\n"
RUSSIAN = "Мельница тиха. Мельник считает мешки.\n"


def tar() -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        info = tarfile.TarInfo("a.txt")
        info.size = len(TEXT)
        archive.addfile(info, io.BytesIO(TEXT.encode()))
    return out.getvalue()


def zip_file(*names: str) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for name in names:
            archive.writestr(name, "<xml/>")
    return out.getvalue()


def rejection(path: Path, errors: str) -> str:
    with pytest.raises(InputError) as caught:
        expand(str(path), Reading("whitespace", errors))
    return str(caught.value).partition(f"{path} ")[2]


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (tar(), "is a tar archive. Extract"),
        (gzip.compress(tar()), "is a tar archive. Extract"),
        # The first bzip2 block of this file is larger than the planner's sample.
        (bz2.compress(tar() + TEXT.encode() * 9999), "is a tar archive. Extract"),
        (zip_file("[Content_Types].xml", "word/document.xml"), "is a Word document"),
        (zip_file("[Content_Types].xml", "xl/workbook.xml"), "is an Excel workbook"),
        (zip_file("a.txt"), "is a zip archive. Extract"),
        (rb"{\rtf1\ansi The mill is quiet.}", "is a Rich Text Format"),
        (TEXT.encode("utf-16-le"), "looks like utf-16-le without a byte order mark"),
        (RUSSIAN.encode("utf-16-be"), "looks like utf-16-be without a byte order mark"),
        (gzip.compress(TEXT.encode("utf-32-le")), "looks like utf-32-le without a byte order mark"),
        (gzip.compress(lzma.compress(TEXT.encode())), "is compressed twice"),
        (bz2.compress(TEXT.encode())[:-5], "cannot be decompressed. The bzip2 data is corrupt"),
        (b"\0" * 9000, "is not a text file. It starts with mostly null bytes"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\2\xd0", "is not"),
    ],
    # Keep the contents out of the test IDs, because gzip's timestamp changes from run to run.
    ids=lambda value: value if isinstance(value, str) else "file",
)
@pytest.mark.parametrize("errors", ["strict", "replace"])
def test_planning_explains_why_a_file_cannot_be_read_as_text(
    tmp_path: Path, content: bytes, reason: str, errors: str
) -> None:
    (tmp_path / "a").write_bytes(content)
    assert rejection(tmp_path / "a", errors).startswith(reason)


@pytest.mark.parametrize(
    ("start", "name"),
    [  # the first bytes of files written by pyarrow, fastavro, SQLite, DuckDB, h5py and pandas
        ("5041523115041530152e4c15061500120000", "a Parquet file"),
        ("4152524f57310000ffffffffa8000000", "an Arrow or Feather file"),
        ("46454131000000000100000000000000", "an Arrow or Feather file"),
        ("ffffffffa80000001000000000000a00", "an Arrow stream"),
        ("ac0000001000000000000a000c000600", "an Arrow stream"),
        ("4f52430a061204080350000a120a0200", "an ORC file"),
        ("4f52431100000a061204080350002b00", "an ORC file"),
        ("4f626a0104146176726f2e636f646563", "an Avro file"),
        ("53514c69746520666f726d617420330010000101", "an SQLite database"),
        ("76a6b50d0fc1a3f64455434be703000000000000", "a DuckDB database"),
        ("894844460d0a1a0a0000000000080800", "an HDF5 file"),
        ("934e554d5059010076007b2764657363", "a NumPy array"),
        ("80059507040000000000008c0670616e", "a Python pickle"),
    ],
)
def test_binary_data_formats_are_recognized(tmp_path: Path, start: str, name: str) -> None:
    path = tmp_path / "a"
    for pack in (bytes, gzip.compress):
        path.write_bytes(pack(bytes.fromhex(start)))
        for reading in (Reading(), Reading("tweets-csv", "replace"), Reading(encoding="cp437")):
            with pytest.raises(InputError, match=f"is {name}.* CSV") as caught:
                expand(str(path), reading)
            assert ("gzip -d" in str(caught.value)) == (pack is gzip.compress)


@pytest.mark.parametrize(
    ("name", "content", "codec"),
    [
        ("a", zlib.compress(TEXT.encode()), "Deflate"),
        ("a", zlib.compress(str([*range(9000)]).encode(), 3), "Deflate"),
        ("a.deflate", zlib.compress(TEXT.encode(), wbits=-15), "Deflate"),
        ("a", b"\xff\6\0\0sNaPpY\1\7\0\0", "Snappy"),
        ("a.snappy", b"\3\x08tea", "Snappy"),
        ("a", b"\0\0\0\3\0\0\0\5\3\x08tea", "Hadoop's Snappy"),
        ("a", b"\0\0\0\3\0\0\0\4\x30tea", "LZ4"),
        ("a", b"\2\x21\x4c\x18\4\0\0\0\x30tea", "LZ4"),
        ("a", lzma.compress(TEXT.encode(), lzma.FORMAT_ALONE), "LZMA"),
    ],
    ids=range(9),
)
def test_an_unsupported_codec_is_named_whatever_the_encoding(tmp_path, name, content, codec):
    (tmp_path / name).write_bytes(content)
    for reading in (Reading(), Reading("tweets-csv", "replace"), Reading(encoding="cp437")):
        with pytest.raises(InputError, match=f"is compressed with .*{codec}"):
            expand(str(tmp_path / name), reading)
    (tmp_path / name).write_text(f"x^2 {RUSSIAN}")
    assert expand(str(tmp_path / name), Reading())


def test_compressed_data_without_a_signature_is_not_blamed_on_the_encoding(tmp_path):
    (tmp_path / "a").write_bytes(zlib.compress(str([*range(9000)]).encode(), wbits=-15))
    assert "If it is compressed" in rejection(tmp_path / "a", "strict")


@pytest.mark.parametrize(
    "start", ["PAR1 ", "ARROW1\n", "FEA1", "ORC\n", "Obj", "SQLite format 3\n", "Mallard DUCK"]
)
def test_a_text_file_is_accepted_even_if_it_starts_like_a_binary_format(
    tmp_path: Path, start: str
) -> None:
    (tmp_path / "a").write_text(start + RUSSIAN)
    assert expand(f"{tmp_path}/a", Reading())


@pytest.mark.parametrize(
    ("text", "encoding", "word"),
    [
        ("The miller says:\nmon\tcafé est très bon.\n", "cp1252", "café"),
        (RUSSIAN, "cp1251", "Мельница"),
        (
            "水車小屋は静かです。粉屋は袋を数えます。\n" * 20,
            "euc_jp",
            "水車小屋は静かです。粉屋は袋を",
        ),
    ],
)
def test_the_error_suggests_the_likely_encoding(
    tmp_path: Path, text: str, encoding: str, word: str
) -> None:
    path, content = tmp_path / "a", text.encode(encoding)
    path.write_bytes(content)
    at = next(at for at, byte in enumerate(content) if byte > 127)
    line = content[:at].count(b"\n") + 1
    message = rejection(path, "strict")
    assert f"UTF-8 at byte {at}, line {line}." in message
    assert f"probably {encoding}." in message
    assert repr(word) in message
    assert f"--encoding {encoding}." in message
    # The file is accepted with --encoding-errors replace.
    assert expand(str(path), Reading("whitespace", "replace"))


@pytest.mark.parametrize(
    "content",
    [
        b"",
        TEXT.encode() + b"\0" + TEXT.encode(),
        b"a.txt\0b.txt\0folder/c.txt\0",
        b"T",
        # The planner's sample of this file ends in the middle of a character.
        b"x" * 4095 + "é".encode(),
        RUSSIAN.encode() * 200,
    ],
)
def test_unusual_text_files_are_accepted(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "a").write_bytes(content)
    [file] = expand(f"{tmp_path}/a", Reading())
    assert file.compression == "none"


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_the_error_gives_the_line_number_even_if_the_invalid_byte_is_late_in_the_file(
    tmp_path: Path, pack: Callable[[bytes], bytes]
) -> None:
    path, before = tmp_path / "a", TEXT.encode() * 4000
    path.write_bytes(pack(before + "Un café.\n".encode("cp1252")))
    assert expand(str(path), Reading())
    at = len(before) + 6
    message = explain_invalid_utf8(str(path), at)
    for fact in (
        f"UTF-8 at byte {at}, line 4001.",
        "probably cp1252",
        "'café.'",
        "--encoding cp1252",
    ):
        assert fact in message
    # If the file also has valid non-ASCII UTF-8, the error suggests replacing the invalid byte.
    path.write_bytes(pack("é ".encode() + before + b"caf\xe9"))
    assert "--encoding-errors replace" in explain_invalid_utf8(str(path), len(before) + 6)
