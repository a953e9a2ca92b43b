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
NOT_TEXT = "is not a text file, or it is in UTF-16 or UTF-32 without a byte order mark"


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
        (zip_file("[Content_Types].xml", "word/document.xml"), "is an Office document"),
        (zip_file("[Content_Types].xml", "xl/workbook.xml"), "is an Office document"),
        (zip_file("a.txt"), "is a zip archive. Extract"),
        (rb"{\rtf1\ansi The mill is quiet.}", "is a Rich Text Format"),
        (TEXT.encode("utf-16-le"), NOT_TEXT),
        (RUSSIAN.encode("utf-16-be"), NOT_TEXT),
        (gzip.compress(TEXT.encode("utf-32-le")), NOT_TEXT),
        (gzip.compress(lzma.compress(TEXT.encode())), "is compressed twice"),
        (bz2.compress(TEXT.encode())[:-5], "cannot be decompressed. The bzip2 data is corrupt"),
        (b"\0" * 9000, NOT_TEXT),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\2\xd0", NOT_TEXT),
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
        ("4152524f57310000ffffffffa8000000", "an Arrow file"),
        ("46454131000000000100000000000000", "an Arrow file"),
        ("ffffffffa80000001000000000000a00", "not a text file"),
        ("ac0000001000000000000a000c000600", "an Arrow file"),
        ("4f52430a061204080350000a120a0200", "an ORC file"),
        ("4f52431100000a061204080350002b00", "an ORC file"),
        ("4f626a0104146176726f2e636f646563", "an Avro file"),
        ("53514c69746520666f726d617420330010000101", "a database"),
        ("76a6b50d0fc1a3f64455434be703000000000000", "a database"),
        ("894844460d0a1a0a0000000000080800", "not a text file"),
        ("934e554d5059010076007b2764657363", "not a text file"),
        ("80059507040000000000008c0670616e", "not a text file"),
    ],
)
def test_binary_data_formats_are_refused(tmp_path: Path, start: str, name: str) -> None:
    path = tmp_path / "a"
    for pack in (bytes, gzip.compress):
        path.write_bytes(pack(bytes.fromhex(start)))
        for reading in (Reading(), Reading("tweets-csv", "replace"), Reading(encoding="cp437")):
            with pytest.raises(InputError, match=f"is {name}"):
                expand(str(path), reading)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a", zlib.compress(TEXT.encode())),
        ("a", zlib.compress(str([*range(9000)]).encode(), 3)),
        ("a.deflate", zlib.compress(TEXT.encode(), wbits=-15)),
        ("a", b"\xff\6\0\0sNaPpY\1\7\0\0"),
        ("a.snappy", b"\3\x08tea"),
        ("a", b"\0\0\0\3\0\0\0\5\3\x08tea"),
        ("a", b"\0\0\0\3\0\0\0\4\x30tea"),
        ("a", b"\2\x21\x4c\x18\4\0\0\0\x30tea"),
        ("a", lzma.compress(TEXT.encode(), lzma.FORMAT_ALONE)),
    ],
    ids=range(9),
)
def test_an_unsupported_codec_is_refused_whatever_the_encoding(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    for reading in (Reading(), Reading("tweets-csv", "replace"), Reading(encoding="cp437")):
        with pytest.raises(InputError, match=r"in an unsupported format|not a text file"):
            expand(str(tmp_path / name), reading)
    (tmp_path / name).write_text(f"x^2 {RUSSIAN}")
    assert expand(str(tmp_path / name), Reading())


def test_compressed_data_without_a_signature_is_not_blamed_on_the_encoding(tmp_path):
    (tmp_path / "a").write_bytes(zlib.compress(str([*range(9000)]).encode(), wbits=-15))
    assert NOT_TEXT in rejection(tmp_path / "a", "strict")


@pytest.mark.parametrize(
    "start", ["PAR1 ", "ARROW1\n", "FEA1", "ORC\n", "Obj", "SQLite format 3\n", "Mallard DUCK"]
)
def test_a_text_file_is_accepted_even_if_it_starts_like_a_binary_format(
    tmp_path: Path, start: str
) -> None:
    (tmp_path / "a").write_text(start + RUSSIAN)
    assert expand(f"{tmp_path}/a", Reading())


@pytest.mark.parametrize(
    ("text", "encoding"),
    [("The miller says:\nmon café.\n", "cp1252"), (RUSSIAN, "cp1251"), ("水車小屋\n", "euc_jp")],
)
def test_a_file_in_another_encoding_is_refused(tmp_path: Path, text: str, encoding: str) -> None:
    path, content = tmp_path / "a", text.encode(encoding)
    path.write_bytes(content)
    at = next(at for at, byte in enumerate(content) if byte > 127)
    line = content[:at].count(b"\n") + 1
    message = rejection(path, "strict")
    assert f"UTF-8 at byte {at}, line {line}." in message
    assert "--encoding " in message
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
    assert f"UTF-8 at byte {at}, line 4001." in explain_invalid_utf8(str(path), at)
