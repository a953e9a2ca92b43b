"""The recount's table agrees with `str.split` and `Counter`, in C and in Python."""

import json
import tracemalloc
from collections import Counter

import pytest

from tests.wc.support.recount import count_parts
from wc.verify import word_table
from wc.verify.count_table import to_counter
from wc.verify.file_text import Part


@pytest.fixture(autouse=True, params=["default", "python"])
def either_table(request, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(word_table, "_extension", None)


@pytest.fixture(scope="module")
def characters():
    return "a".join(chr(point) for point in range(0x110000) if not 0xD800 <= point < 0xE000)


@pytest.mark.parametrize("separator", [None, " "])
def test_every_character_is_treated_as_str_split_treats_it(characters, separator):
    texts = [characters, "", " ", "a  b\0 \0", " ".join(f"é{n % 50_000} " for n in range(70_000))]
    expected = Counter(word for text in texts for word in text.split(separator))
    assert to_counter(word_table.count_words(texts, separator)) == expected


def test_counts_can_be_added_and_removed():
    words = ["", "é", *map(str, range(200))]
    table = word_table.summed([(words, [1 << 40] * 202), (["é", "é"], [1, 2])])
    assert table.pop(["é", "é", "other", *words[2:]]) == [(1 << 40) + 3, 0, 0, *[1 << 40] * 200]
    assert [*word_table.drain(table)] == [([""], [1 << 40])]


def test_a_long_record_needs_only_a_few_times_its_size_in_memory(tmp_path):
    size = (tmp_path / "a").write_text(json.dumps({"text": "some more tea " * 200_000}))
    tracemalloc.start()
    try:
        counts = count_parts([Part(str(tmp_path / "a"), by_field=True)], "whitespace", "strict")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert counts["tea"] == 200_000
    assert peak < 5 * size
