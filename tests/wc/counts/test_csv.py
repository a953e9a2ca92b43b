"""Both kernels read CSV as pandas does, and report the same errors for any chunk size."""

from collections import Counter
from types import ModuleType
from unicodedata import normalize

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.wc.support import csv_truth
from tests.wc.support.strategies import cut, piece_sizes
from wc.counts import delta, python_kernel
from wc.text import tweets_csv
from wc.text.csv_header import BadRecord
from wc.text.tweets_csv import Part, read_header
from wc.text.utf8_stream import BadEncoding
from wc.text.word_limit import LONGEST_WORD


def outcome(compiled: ModuleType, data: bytes, size: int, *options: object) -> dict[str, int] | str:
    """Return the counts or the error message for ``data``.

    Both kernels must give the same result, whether they read the data whole or in chunks. If the
    data has both an invalid byte and an invalid record, either can be reported.
    """
    results = set()
    for kernel in (python_kernel, compiled):
        for pieces in ([data], cut(data, size)):
            try:
                results.add(kernel.count(pieces, *(options or ["tweets-csv"])))
            except (BadEncoding, BadRecord) as error:
                is_utf8 = data.decode(errors="ignore").encode() == data
                results.add(str(error) if is_utf8 else "invalid")
    [result] = results
    return result if isinstance(result, str) else delta.unpack(result)


@st.composite
def csv_bytes(draw: st.DrawFn) -> bytes:
    """Generate a CSV file in any dialect. The file may be malformed or contain invalid UTF-8."""
    title = draw(st.sampled_from(["", "", "", "Report\n", "Text\r\n"]))
    header = draw(csv_truth.headers | csv_truth.other_headers)
    separator = next((sign for sign in ";\t|" if sign in header), ",")
    data = bytearray((title + header + draw(csv_truth.raw).replace(",", separator)).encode())
    if draw(st.integers(0, 9)) == 0:
        place = draw(st.integers(0, len(data)))
        data[place:place] = draw(st.sampled_from([b"\xff", b"\xe2\x80", b"\xc3"]))
    return bytes(data)


@given(csv_bytes(), piece_sizes, st.sampled_from(["strict", "replace"]))
@example(b'id,text\n1,"a\nb\n"\n \n1,2,3\n', 3, "strict")
@example(b'\nid,text\n\t\n1,"\n","\n', 1, "strict")
@example(b"id,text\n1,2,3\n4,\xff\n", 16, "strict")
@example(b"id,body\n4,\xff\n", 1, "strict")
@example(b'\n "a\nb",text\n1,"a\n"\n', 1, "strict")
@example(b'\n"a\nb",text\n1,"a\n"\n', 1, "strict")
@example(b"sep=\t\n\t\n", 1, "strict")
def test_the_kernels_agree_on_arbitrary_csv_files(
    compiled: ModuleType, data: bytes, size: int, errors: str
) -> None:
    outcome(compiled, data, size, "tweets-csv", errors)


@given(st.sampled_from(["id,text\n", "id,text,n\n", '\ufeff"text",id\n']), csv_truth.raw)
@example("", csv_truth.missing_or_not + "0,NA\0\n,\n")
def test_the_kernels_find_the_same_words_as_pandas(
    compiled: ModuleType, header: str, records: str
) -> None:
    data = f"{header}{records}\nend".encode()
    found, expected = outcome(compiled, data, 7), csv_truth.words(data)
    assert isinstance(found, str) if expected is None else found == Counter(expected)


def test_words_are_normalized_to_nfc_even_if_they_contain_whitespace(compiled: ModuleType) -> None:
    words = ["e\u0301\nx", "é\nx", "", "a\u2000b", "\u2001", "a\ufeffb", "\u0301"]
    data = f'text\n"{" ".join(words)}"\n'.encode()
    assert outcome(compiled, data, 1) == Counter(normalize("NFC", word) for word in words)


@pytest.mark.parametrize(("last", "missing"), [(False, 3), (True, 1)])
def test_trailing_empty_rows_are_dropped_only_in_the_last_split(
    compiled: ModuleType, last: bool, missing: int
) -> None:
    data = "\ufeffCafé\nid;body\n;\n1;a\n;\n;\n".encode()
    header, size, _ = read_header(iter(cut(data, 1)), column="body")
    found = outcome(compiled, data[size:], 1, "tweets-csv", "strict", "body", Part(header, last))
    assert found == {"a": 1, "nan": missing}


def test_a_word_in_a_csv_file_may_reach_the_length_limit_but_not_exceed_it(
    compiled: ModuleType,
) -> None:
    word = "é" * (LONGEST_WORD // 2)
    assert outcome(compiled, f"text\na {word}\nb".encode(), 3_000_001) == {"a": 1, word: 1, "b": 1}
    error = outcome(compiled, f"text\na\n\n{word}x\n1,2\n".encode(), 3_000_001)
    assert "record on line 4 contains a word longer than 4 MiB" in error


@pytest.mark.parametrize("size", [1, 33, 100])
def test_a_csv_record_may_reach_the_length_limit_but_not_exceed_it(
    compiled: ModuleType, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    record = b'"%b",a\n' % (b"x" * 95)
    data = b"id,text\n\n%b1,b" % record
    monkeypatch.setattr(tweets_csv, "LONGEST_RECORD", len(record))
    assert outcome(compiled, data, size) == {"a": 1, "b": 1}
    monkeypatch.setattr(tweets_csv, "LONGEST_RECORD", len(record) - 1)
    assert "record on line 3 is longer than" in outcome(compiled, data, size)
