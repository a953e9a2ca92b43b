"""A split reader yields exactly the planned bytes, or reports how the file has changed."""

import bz2
import gzip
import lzma
import os
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings

from tests.wc.support import strategies
from tests.wc.support.recount import count_file
from wc.counts import delta, kernel
from wc.counts.tally import new_tally
from wc.inputs.expand import expand
from wc.inputs.split_reader import PIECE_BYTES, BadInput, InputChanged, SplitReader
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit
from wc.text.utf8_stream import BadEncoding

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd


def whole_file(path, compression="none"):
    status = path.stat()
    return FileSplit(str(path), 0, status.st_size, status.st_size, status.st_mtime_ns, compression)


def splits(whole, length):
    return [
        replace(whole, offset=at, length=min(length, whole.size - at))
        for at in range(0, whole.size, length)
    ]


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(strategies.nasty_bytes, strategies.sizes)
def test_the_splits_of_a_file_add_up_to_the_whole_file(tmp_path, data, size):
    path = tmp_path / "input"
    path.write_bytes(data)
    tally = new_tally()
    read = []
    for split in splits(whole_file(path), size):
        pieces = SplitReader(split, Reading())
        read.append(b"".join(pieces))
        assert data[pieces.start :].startswith(read[-1])
        tally.add(kernel.count([read[-1]], "whitespace", "replace"))
    assert b"".join(read) == data
    assert dict(tally.items()) == Counter(data.decode(errors="replace").split())


def test_a_split_is_read_in_pieces_of_a_fixed_size(tmp_path):
    """This test also checks that closing the reader partway through a split closes the file."""
    path = tmp_path / "input"
    path.write_bytes(b"word " * 400_000)
    open_files = Path("/proc/self/fd")

    def opened():
        return sum(os.path.realpath(fd) == str(path) for fd in open_files.iterdir())

    for split in splits(whole_file(path), 800_000):
        sizes = [len(piece) for piece in SplitReader(split, Reading())]
        assert set(sizes[:-1]) == {PIECE_BYTES}
        assert 0 < sizes[-1] <= PIECE_BYTES
    pieces = SplitReader(whole_file(path), Reading())
    next(pieces)
    assert opened() == 1
    pieces.close()
    assert opened() == 0


def test_an_empty_file_yields_no_pieces(tmp_path):
    path = tmp_path / "input"
    path.touch()
    assert list(SplitReader(whole_file(path), Reading())) == []


def test_a_missing_file_is_an_error(tmp_path):
    gone = FileSplit(str(tmp_path / "gone"), 0, 1, 1, 1, "none")
    with pytest.raises(FileNotFoundError):
        list(SplitReader(gone, Reading()))


def test_the_file_offset_of_an_invalid_byte_is_correct_even_in_the_second_split(tmp_path):
    path = tmp_path / "input"
    path.write_bytes(b"ab " * 100 + b"\xff" + b" cd" * 100)
    pieces = SplitReader(splits(whole_file(path), 200)[1], Reading())
    with pytest.raises(BadEncoding) as caught:
        kernel.count(pieces, "whitespace")
    assert pieces.start + caught.value.offset == 300


def test_the_reader_stops_early_if_its_whole_split_is_inside_one_long_word(tmp_path, monkeypatch):
    """The file is a single 1 GiB word, so searching for the end of the word would read it all."""
    path = tmp_path / "input"
    path.touch()
    os.truncate(path, 1 << 30)
    pread, furthest = os.pread, 0

    def counted(file, n, offset):
        nonlocal furthest
        furthest = max(furthest, offset + n)
        return pread(file, n, offset)

    monkeypatch.setattr(os, "pread", counted)
    assert list(SplitReader(splits(whole_file(path), 1 << 20)[1], Reading())) == []
    assert furthest < 3 << 20


@pytest.mark.parametrize("compression", ["none", "gzip"])
@pytest.mark.parametrize("change", ["size", "mtime_ns"])
def test_a_file_is_rejected_if_it_changed_after_planning(tmp_path, compression, change):
    path = tmp_path / "input"
    path.write_bytes(gzip.compress(b"a b") if compression == "gzip" else b"a b")
    now = whole_file(path, compression)
    planned = replace(now, **{change: getattr(now, change) - 1})
    planned = replace(planned, length=planned.size)
    with pytest.raises(InputChanged) as caught:
        list(SplitReader(planned, Reading()))
    for part in (str(path), str(getattr(planned, change)), str(getattr(now, change))):
        assert part in str(caught.value)


@pytest.mark.parametrize("compression", ["none", "gzip"])
def test_a_file_is_rejected_if_it_changes_while_being_read(tmp_path, compression):
    path = tmp_path / "input"
    content = os.urandom(2 * PIECE_BYTES) + b" "
    path.write_bytes(gzip.compress(content) if compression == "gzip" else content)
    pieces = SplitReader(whole_file(path, compression), Reading())
    next(pieces)
    os.utime(path, ns=(1, 1))
    with pytest.raises(InputChanged, match="mtime 1 ns"):
        list(pieces)


def test_a_file_is_rejected_if_it_is_truncated_while_being_read(tmp_path):
    path = tmp_path / "input"
    path.write_bytes(b"word " * 100_000)
    pieces = SplitReader(whole_file(path), Reading())
    next(pieces)
    os.truncate(path, 10)
    with pytest.raises(InputChanged, match="500000 bytes"):
        list(pieces)


def test_all_members_of_a_gzip_file_are_read(tmp_path):
    path = tmp_path / "input"
    content = b"one two " * 50_000
    path.write_bytes(gzip.compress(content) + gzip.compress(b"three"))
    pieces = list(SplitReader(whole_file(path, "gzip"), Reading()))
    assert b"".join(pieces) == content + b"three"
    assert max(map(len, pieces)) <= PIECE_BYTES
    assert delta.unpack(kernel.count(pieces, "whitespace")) == {
        "one": 50_000,
        "two": 50_000,
        "three": 1,
    }


def damage(data, at):
    return data[:at] + bytes([data[at] ^ 0xFF]) + data[at + 1 :]


@pytest.mark.parametrize(
    "corrupt",
    [
        lambda data: data[:-1],
        lambda data: data[:12],
        lambda data: damage(data, 2),
        lambda data: damage(data, len(data) // 2),
        lambda data: damage(data, len(data) - 6),
        lambda data: data + b"trailing",
    ],
)
def test_the_error_includes_the_path_if_a_gzip_file_is_corrupt(tmp_path, corrupt):
    path = tmp_path / "input"
    path.write_bytes(corrupt(gzip.compress(b"some words to squeeze " * 10)))
    with pytest.raises(BadInput, match=str(path)):
        list(SplitReader(whole_file(path, "gzip"), Reading()))


COMPRESS = {
    "gzip": gzip.compress,
    "bzip2": bz2.compress,
    "xz": lzma.compress,
    # Add a checksum, as the zstd command does by default.
    "zstd": partial(zstd.compress, options={zstd.CompressionParameter.checksum_flag: 1}),
}


@pytest.mark.parametrize("kind", COMPRESS)
def test_the_compression_format_is_detected_from_the_first_bytes(tmp_path, kind):
    """Each file consists of two compressed streams, as if two files had been joined with `cat`."""
    content = "words of a file é ".encode() * 9000
    path = tmp_path / "input.txt"
    for text in (content, b""):
        path.write_bytes(COMPRESS[kind](text) + COMPRESS[kind](b"last"))
        [file] = expand(str(path), Reading())
        assert (file.compression, file.whole) == (kind, True)
        pieces = SplitReader(whole_file(path, kind), Reading())
        counts = Counter((text + b"last").decode().split())
        assert delta.unpack(kernel.count(pieces, "whitespace")) == counts
        assert count_file(str(path)) == counts


@pytest.mark.parametrize("kind", COMPRESS)
@pytest.mark.parametrize(
    "stray", [b"\r\n", b" " * 200_000, b"more bytes than any header has"], ids=len
)
def test_stray_bytes_after_a_compressed_stream_are_an_error(tmp_path, kind, stray):
    """Python's readers for bzip2 and xz would silently drop the rest of the file."""
    path = tmp_path / "input"
    stream = COMPRESS[kind](b"one two ")
    for content in (stream + stray, stream + stray + stream, stream + damage(stream, 1)):
        path.write_bytes(content)
        with pytest.raises(BadInput, match=f"{kind} data is corrupt"):
            list(SplitReader(whole_file(path, kind), Reading()))


@pytest.mark.parametrize("kind", COMPRESS)
def test_verify_skips_padding_between_streams_but_nothing_else(tmp_path, kind):
    """Stored jobs may have counted files with padding."""
    path = tmp_path / "input"
    stream = COMPRESS[kind](b"one ")
    path.write_bytes(stream + bytes(200_000) + stream + b"\r\n")
    assert count_file(str(path)) == {"one": 2}

    path.write_bytes(stream + b"more bytes than any header has" + stream)
    with pytest.raises(ValueError, match=f"The {kind} file"):
        count_file(str(path))


def test_a_zstd_file_may_begin_with_a_skippable_frame(tmp_path):
    path = tmp_path / "input"
    path.write_bytes(b"\x50\x2a\x4d\x18\x03\0\0\0abc" + zstd.compress(b"one two"))
    [file] = expand(str(path), Reading())
    read = SplitReader(whole_file(path, file.compression), Reading())
    assert b"".join(read) == b"one two"
    assert count_file(str(path)) == {"one": 1, "two": 1}


@pytest.mark.parametrize("kind", COMPRESS)
def test_corrupt_or_truncated_compressed_data_is_reported(tmp_path, kind):
    good = COMPRESS[kind](os.urandom(1000).hex().encode())
    path = tmp_path / "input"
    for corrupted in (good[:-1], good[: len(good) // 2], damage(good, len(good) // 2)):
        path.write_bytes(corrupted)
        with pytest.raises(BadInput, match=f"{kind} data.* corrupt or truncated"):
            list(SplitReader(whole_file(path, kind), Reading()))


@pytest.mark.parametrize("size", [1, 2, 3, 4, 7, 100])
def test_a_byte_order_mark_is_not_part_of_the_first_word(tmp_path, size):
    path = tmp_path / "input"
    path.write_bytes("\ufeffThe éarth \ufeff and the".encode())
    [file] = expand(str(path), Reading())
    assert (file.compression, file.whole) == ("mark", False)
    read = b"".join(
        piece
        for split in splits(whole_file(path, "mark"), size)
        for piece in SplitReader(split, Reading())
    )
    assert read == "The éarth \ufeff and the".encode()
    assert count_file(str(path), marked=True) == Counter(["The", "éarth", "and", "the"])


@pytest.mark.parametrize(
    ("compression", "tokenizer"), [("gzip", "letters"), ("none", "tweets-csv")]
)
def test_a_split_is_rejected_if_it_covers_only_part_of_an_unsplittable_file(
    tmp_path, compression, tokenizer
):
    part = FileSplit("f", 5, 5, 10, 0, compression)
    with pytest.raises(ValueError, match=r"must be read whole.* bytes 5 to 10"):
        next(SplitReader(part, Reading(tokenizer)))
