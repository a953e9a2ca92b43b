"""The independent recount in `verify` agrees with Python, pandas and the kernel."""

import ast
import bz2
import csv
import gzip
import io
import lzma
import re
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from tests.runner.random_examples import UNICODE
from tests.wc.support import csv_truth, strategies
from tests.wc.support.recount import count_file, count_parts
from wc.counts import delta, kernel
from wc.verify import file_text, serial_count, serial_csv, serial_json, word_table

on_disk = settings(suppress_health_check=[HealthCheck.function_scoped_fixture])


def test_the_recount_shares_no_code_with_the_workers():
    for module in (serial_count, serial_csv, serial_json, file_text, word_table):
        tree = ast.parse(Path(module.__file__).read_text())
        found = [node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom)]
        allowed = r"from wc\S+( import serial_\w+$|\.(file_text|\w+_table|unicode_14) )"
        imported = {line for line in map(ast.unparse, found) if not re.match(allowed, line)}
        assert imported
        assert "wc" not in " ".join(imported)


def test_regular_expressions_and_str_split_agree_on_what_is_whitespace():
    text = "".join(map(chr, range(0x110000)))
    assert re.findall(r"\S+", text) == text.split()


@on_disk
@given(strategies.nasty_bytes)
def test_the_whitespace_tokenizer_agrees_with_str_split(tmp_path, data):
    path = tmp_path / "input"
    path.write_bytes(data)
    counts = count_file(str(path), errors="replace")
    assert counts == Counter(strategies.spaced_words(data.decode(errors="replace")))


@on_disk
@given(strategies.nasty_bytes)
def test_the_letters_tokenizer_agrees_with_the_kernel(tmp_path, data):
    path = tmp_path / "input"
    path.write_bytes(data)
    counts = count_file(str(path), "letters", "replace")
    assert counts == delta.unpack(kernel.count([data], "letters", "replace"))


@on_disk
@given(st.text(UNICODE), st.sampled_from(["whitespace", "letters"]))
@example("e\u0301 \ufeffa\u200d\ufeff \u0301b\u0301\u200c", "letters")
@example("e\u0301 \ufeffa\u200d\ufeff \u0301b\u0301\u200c", "whitespace")
@example("\u03a3 A\u03a3 A\u03a3\u0301 \u0130\u03a3A a\U00031350b", "letters")
@example("a\U00010efd\u0301 e\u0301\U00010efde\u0301", "whitespace")
@example("It's 2 o'Clock", "letters")
def test_the_recount_of_any_text_agrees_with_the_kernel(tmp_path, text, tokenizer):
    path = tmp_path / "input"
    path.write_bytes(text.encode())
    counts = count_file(str(path), tokenizer)
    assert counts == delta.unpack(kernel.count([text.encode()], tokenizer))


def test_a_very_long_line_is_counted(tmp_path):
    path = tmp_path / "input"
    path.write_bytes(b"a bc\x1c " * 200_000)
    assert count_file(str(path)) == {"a": 200_000, "bc": 200_000}


@pytest.mark.parametrize("space", [" ", "\u3000"])
def test_a_word_is_counted_whole_even_if_it_crosses_a_chunk_boundary(tmp_path, space):
    size = serial_count.CHUNK
    words = ["\xe9" * length for length in (size - 1, size, 1, size + 1, 5 * size, 2)]
    path = tmp_path / "input"
    path.write_bytes(space.join(words).encode())
    assert count_file(str(path)) == Counter(words)


@on_disk
@given(
    strategies.nasty_bytes,
    st.integers(1, 9),
    st.sampled_from(["whitespace", "letters"]),
    st.booleans(),
)
@example(b"\xef\xbb\xbfa \xef\xbb\xbfb \x1f\x8b \xe2\x82 ", 1, "whitespace", True)
@example(gzip.compress(b"a b c", mtime=0x20202020), 1, "whitespace", False)
def test_counting_a_file_in_parts_gives_the_same_result_as_counting_it_whole(
    tmp_path, data, size, tokenizer, marked
):
    path = tmp_path / "input"
    path.write_bytes(data)
    parts = serial_count.cut(serial_count.Part(str(path), marked), tokenizer, size)
    whole = count_file(str(path), tokenizer, "replace", marked=marked)
    assert count_parts(parts, tokenizer, "replace") == whole


def tweets(path, data):
    path.write_bytes(data)
    try:
        return count_file(str(path), "tweets-csv")
    except ValueError:
        return None


@on_disk
@given(csv_truth.headers, csv_truth.raw)
def test_the_recount_agrees_with_pandas_on_malformed_csv(tmp_path, header, text):
    data = csv_truth.as_for_pandas(header, text).encode()
    expected = csv_truth.words(data)
    counts = tweets(tmp_path / "input", data)
    assert counts == (None if expected is None else Counter(expected))


@on_disk
@given(csv_truth.other_headers, csv_truth.raw)
def test_the_recount_agrees_with_the_kernel_on_nonstandard_csv_dialects(tmp_path, header, text):
    """pandas cannot detect these dialects, so the kernel is the only available reference."""
    data = (header + text.replace("text", "tax")).encode()  # only workers refuse a second header
    try:
        expected = delta.unpack(kernel.count([data], "tweets-csv"))
    except ValueError:
        expected = None
    assert tweets(tmp_path / "input", data) == expected


@on_disk
@given(csv_truth.rows)
def test_the_recount_agrees_with_pandas_on_well_formed_csv(tmp_path, rows):
    file = io.StringIO()
    csv.writer(file, lineterminator="\n").writerows([["id", "text", "n"], *rows, ["end"]])
    data = file.getvalue().encode()
    expected = csv_truth.words(data)
    counts = tweets(tmp_path / "input", data)
    assert counts == (None if expected is None else Counter(expected))


def test_the_recount_recognizes_the_same_missing_values_as_pandas(tmp_path):
    data = csv_truth.missing_or_not.encode()
    assert tweets(tmp_path / "input", data) == Counter(csv_truth.words(data))


def test_the_error_names_the_file_that_contains_invalid_utf8(tmp_path):
    path = tmp_path / "input"
    path.write_bytes(b"a \xff")
    with pytest.raises(UnicodeDecodeError) as caught:
        count_file(str(path))
    assert str(path) in " ".join(caught.value.__notes__)


def test_an_unknown_tokenizer_is_rejected(tmp_path):
    with pytest.raises(ValueError, match=r"tokenizer 'x'.* whitespace"):
        count_file(str(tmp_path), "x")


def test_the_recount_measures_its_progress_in_compressed_bytes(tmp_path):
    plain, zipped = tmp_path / "plain", tmp_path / "zipped"
    plain.write_bytes(b"a b\n" * 1_000_000)
    zipped.write_bytes(gzip.compress(b"b c\n" * 10) + gzip.compress(b"d"))
    progress = []
    parts = [file_text.Part(str(plain)), file_text.Part(str(zipped))]
    counts = count_parts(parts, "whitespace", "strict", progress.append)
    assert counts == {"a": 1_000_000, "b": 1_000_010, "c": 10, "d": 1}
    assert progress == sorted(progress)
    assert len(progress) > 2
    assert progress[-1] == plain.stat().st_size + zipped.stat().st_size


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize("codec", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be", ""])
def test_a_byte_order_mark_overrides_the_specified_encoding(tmp_path, codec, pack):
    path = tmp_path / "input"
    path.write_bytes(pack("\ufeff€ é €".encode(codec) if codec else "€ é €".encode("cp1252")))
    whole = file_text.Part(str(path), bool(codec) and pack is bytes, encoding="cp1252")
    parts = serial_count.cut(whole, "whitespace", 1)
    assert count_parts(parts, "whitespace", "strict") == {"€": 2, "é": 1}


def test_a_zstd_file_can_be_read_even_if_it_declares_a_2_gib_window(tmp_path):
    """`zstd --long=31` declares a 2 GiB window. The test file has a single uncompressed block."""
    path = tmp_path / "input"
    path.write_bytes(b"\x28\xb5\x2f\xfd\x00\xa8\x29\x00\x00a b a")
    assert count_file(str(path)) == {"a": 2, "b": 1}


@pytest.mark.parametrize("module", [bz2, lzma, file_text.zstd])
def test_a_compressed_file_is_read_completely_if_it_expands_to_several_chunks(tmp_path, module):
    path = tmp_path / "input"
    path.write_bytes(module.compress(b"a " * 2 * file_text.CHUNK) * 2)
    assert count_file(str(path)) == {"a": 4 * file_text.CHUNK}


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
def test_a_truncated_file_is_an_error_rather_than_a_smaller_count(tmp_path, compress):
    path = tmp_path / "cut"
    path.write_bytes(compress(b"some tea " * 100)[:-4])
    with pytest.raises(ValueError, match="is truncated"):
        count_file(str(path))
