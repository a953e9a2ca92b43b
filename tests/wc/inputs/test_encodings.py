"""A file gives the same words and records in any encoding, no matter where it is split."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from pathlib import Path

import pytest

from wc.inputs.encodings import WrongEncoding
from wc.inputs.expand import InputError, expand
from wc.inputs.split_counts import open_pieces
from wc.inputs.split_reader import BadInput
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import Manifest, group_small_files
from wc.jobs.manifests.splits import Split
from wc.jobs.spec import JobSpec
from wc.mapreduce.formats.readers import records
from wc.text.charset import codec_name

# Sample text. In UTF-16, the adjacent bytes of U+0A05 and U+4E00 could be mistaken for a newline.
UNICODE = "un café\r\n\n\u4e00\u0a05\u4e00 😀\nlast"
FILLER = "plain words\n" * 400


def splits(pattern: Path, encoding: str, size: int = 1000, errors: str = "strict") -> list[Split]:
    files = expand(str(pattern), Reading(errors=errors, encoding=encoding))
    manifest = Manifest(size, group_small_files(files, 64, size))
    return [split for _, split in manifest.splits(1, manifest.total)]


def words(parts: list[Split], encoding: str, errors: str = "strict") -> list[str]:
    spec = JobSpec("j", "/in", "whitespace", errors, 1, 1, ("h1",), True, 0, encoding=encoding)
    return [
        word
        for part in parts
        for word in b"".join(open_pieces(part, spec.reading)).decode("utf-8-sig").split()
    ]


def read(parts: list[Split], kind: str, encoding: str) -> list[tuple[tuple[str, int], str]]:
    return [record for part in parts for record in records(part, kind, encoding=encoding)]


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize(
    ("text", "codec", "option", "is_splittable"),
    [
        ("\ufeff" + UNICODE, "utf-16-le", "", True),
        ("\ufeff" + UNICODE, "utf-16-be", "cp1252", True),
        ("\ufeff" + UNICODE, "utf-32-le", "", True),
        ("\ufeff" + UNICODE, "utf-32-be", "", True),
        ("\ufeff" + UNICODE, "utf-8", "cp1252", True),
        ("\ufeffold Mac\rline endings\r", "utf-16-be", "", True),
        (UNICODE, "utf-16-le", "utf-16-le", True),
        ("un café\n“à”\xa05€\n", "cp1252", "cp1252", True),
        ("表 ソ\n水車\n", "shift_jis", "shift_jis", False),
        ("물 방아\n조용\n", "iso2022_kr", "iso2022_kr", False),
        ("un café\nnoir\n", "cp500", "cp500", False),
    ],
)
def test_words_and_lines_do_not_depend_on_the_split_size(
    tmp_path: Path,
    text: str,
    codec: str,
    option: str,
    is_splittable: bool,
    pack: Callable[[bytes], bytes],
) -> None:
    """Line offsets must refer to the original file, not to the text after conversion to UTF-8."""
    path, plain = tmp_path / "a", text.removeprefix("\ufeff")
    path.write_bytes(pack(text.encode(codec)))
    lines = plain.splitlines(keepends=True)
    starts = [len(text) - len("".join(lines[number:])) for number in range(len(lines))]
    offsets = [0, *(len(text[:start].encode(codec)) for start in starts[1:])]
    for size in (*range(1, 12), 1000):
        parts = splits(path, option, size)
        assert (len(parts) > 1) == (is_splittable and pack is bytes and size < 1000)
        assert words(parts, option) == plain.split()
        found = [(key[1], line) for key, line in read(parts, "lines", option)]
        assert found == list(zip(offsets, plain.splitlines(), strict=True))
        chunks = "".join(chunk for _, chunk in read(parts, "chunk", option))
        assert chunks == plain.replace("\r\n", "\n").replace("\r", "\n")
    assert [whole for _, whole in read(parts, "file", option)] == [chunks]


def test_small_files_with_different_encodings_are_each_decoded_correctly(tmp_path: Path) -> None:
    for number, codec in enumerate(["cp1252", "utf-16", "cp1252", "utf-8-sig"]):
        (tmp_path / str(number)).write_text("café", codec)
    parts = splits(tmp_path / "*", "cp1252")
    assert max(part.file_count for part in parts) == 2
    assert words(parts, "cp1252") == ["café"] * 4
    assert [line for _, line in read(parts, "lines", "cp1252")] == ["café"] * 4


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize(
    ("codec", "bad"), [("utf-16", b"\0\xd8 \0"), ("utf-16", b"x"), ("cp1252", b"\x81")]
)
def test_a_decoding_error_gives_the_offset_in_the_original_file(
    tmp_path: Path, codec: str, bad: bytes, pack: Callable[[bytes], bytes]
) -> None:
    """The invalid bytes lie beyond the planner's sample, so only a worker can find them."""
    path, before = tmp_path / "a", f"é {FILLER}".encode(codec)
    path.write_bytes(pack(before + bad))
    parts, message = splits(path, "cp1252"), f"not valid {codec}.* at byte {len(before)}\\."
    with pytest.raises(WrongEncoding, match=message):
        words(parts, "cp1252")
    with pytest.raises(BadInput, match=message):
        read(parts, "lines", "cp1252")
    assert words(parts, "cp1252", "replace")[-1] == "\ufffd"


@pytest.mark.parametrize(
    ("content", "option", "reason"),
    [
        ("un café".encode(), "cp1252", "looks like UTF-8"),
        ("un café ".encode() * 20 + b"\xff ", "cp1252", "looks like UTF-8"),
        (FILLER.encode(), "utf-16-le", "does not look like utf-16-le"),
        (FILLER.encode(), "cp500", "does not look like cp500"),
        (FILLER.encode("utf-32-le"), "utf-16-le", "does not look like utf-16-le"),
        (FILLER.encode("utf-16-be"), "utf-16-le", "does not look like utf-16-le"),
        (FILLER.encode("utf-16-le"), "cp1252", "--encoding utf-16-le"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\2\xd0", "cp1252", "not a text file"),
        (b"abc \x81", "cp1252", "not valid cp1252 at byte 4"),
    ],
    ids=lambda value: value if isinstance(value, str) else "file",
)
def test_planning_rejects_the_wrong_encoding(
    tmp_path: Path, content: bytes, option: str, reason: str
) -> None:
    (tmp_path / "a").write_bytes(content)
    with pytest.raises(InputError, match=reason):
        splits(tmp_path / "a", option)


def test_a_utf8_file_is_not_read_as_cp1252_even_if_it_starts_with_a_lot_of_ascii(
    tmp_path: Path,
) -> None:
    path = tmp_path / "a"
    path.write_text(f"{FILLER}café", "utf-8")
    with pytest.raises(WrongEncoding, match="looks like UTF-8"):
        words(splits(path, "cp1252"), "cp1252", "replace")
    # The last split of this file is valid UTF-8 by coincidence, but is still read as cp1252.
    path.write_text(f"“{FILLER}CAFÉ”", "cp1252")
    assert words(splits(path, "cp1252"), "cp1252")[-1] == "CAFÉ”"


def test_only_text_encodings_are_accepted() -> None:
    assert [*map(codec_name, ["Windows-1252", "UTF8", "utf-16"])] == ["cp1252", "", "utf-16-le"]
    for name in ("klingon", "base64", "rot13", "zlib", "unicode_escape", "undefined", "\0"):
        with pytest.raises(ValueError, match="--encoding must be"):
            codec_name(name)
