"""The C kernel produces the same deltas and errors as the Python kernel."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from itertools import groupby, islice, product
from operator import gt
from types import ModuleType
from typing import Any
from unicodedata import category, normalize

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.runner.random_examples import UNICODE
from tests.wc.support import strategies
from wc.counts import delta, python_kernel
from wc.text.tokenizers import compose
from wc.text.utf8_stream import BadEncoding
from wc.text.word_limit import LONGEST_WORD, WordTooLong

ERRORS = st.sampled_from(["strict", "replace"])


def outcome(kernel: ModuleType, data: bytes, size: int, tokenizer: str, errors: str) -> object:
    try:
        return kernel.count(strategies.cut(data, size), tokenizer, errors)
    except BadEncoding as error:
        return error.offset, error.reason


TEXT_TOKENIZERS = st.sampled_from(["whitespace", "letters"])


@given(strategies.nasty_bytes, strategies.sizes, TEXT_TOKENIZERS, ERRORS)
def test_the_kernels_agree_on_arbitrary_bytes(
    compiled: ModuleType, data: bytes, size: int, tokenizer: str, errors: str
) -> None:
    reference = outcome(python_kernel, data, max(1, len(data)), tokenizer, errors)
    assert outcome(compiled, data, size, tokenizer, errors) == reference


@given(st.text(UNICODE, max_size=300), strategies.sizes, TEXT_TOKENIZERS)
def test_the_kernels_agree_on_arbitrary_text(
    compiled: ModuleType, text: str, size: int, tokenizer: str
) -> None:
    data = text.encode("utf-8", "surrogatepass")
    reference = outcome(python_kernel, data, max(1, len(data)), tokenizer, "strict")
    assert outcome(compiled, data, size, tokenizer, "strict") == reference


def characters() -> list[str]:
    """Return every character below U+32000, and a sample of the higher code points."""
    points = [*range(0xD800), *range(0xE000, 0x32000), *range(0x32000, 0x110000, 97)]
    return [chr(point) for point in points]


def character_sample() -> list[str]:
    """Return a sample of characters(), with only a few from each large block, such as CJK."""
    sample = []
    for _, group in groupby(characters(), category):
        run = list(group)
        sample += run if len(run) < 100 else [*run[:8], *run[8:-8:97], *run[-8:]]
    return sample


def test_the_c_kernel_recognizes_the_same_whitespace_as_str_split(compiled: ModuleType) -> None:
    text = "".join(f"a{c}b " for c in characters())
    pieces = list(strategies.cut(text.encode(), 4093))
    words = map(compose, text.replace("\ufeff", " ").split())
    assert delta.unpack(compiled.count(pieces, "whitespace")) == Counter(words)


def test_the_kernels_normalize_every_character_in_the_same_way(compiled: ModuleType) -> None:
    words = [word for c in characters() for word in (c, normalize("NFD", c))]
    pieces = [" ".join(words).encode()]
    assert compiled.count(pieces, "whitespace") == python_kernel.count(pieces, "whitespace")


def test_utf8_is_validated_across_the_edge_of_a_simd_block(compiled: ModuleType) -> None:
    leads = b"\x80\xc0\xc1\xc2\xdf\xe0\xe1\xed\xef\xf0\xf1\xf4\xf5\xff"
    seconds = b"a\x80\x8f\x90\x9f\xa0\xbf\xc2"
    for offset, *sequence in product((0, 2, *range(63, 68)), leads, seconds, b"a\x80", b"a\xbf"):
        data = b" " * offset + bytes(sequence) + b" " * 150
        arguments = data, len(data), "whitespace", "strict"
        assert outcome(compiled, *arguments) == outcome(python_kernel, *arguments)


def test_the_kernels_agree_on_which_characters_are_letters(compiled: ModuleType) -> None:
    """Each character also appears next to a sigma, whose lowercase form depends on its context."""
    text = "".join(f"a{c}B {c}\u03a3 a\u03a3{c}," for c in character_sample()).encode()
    pieces = list(strategies.cut(text, 65_537))
    assert compiled.count(pieces, "letters") == python_kernel.count(pieces, "letters")


def test_non_ascii_words_are_lowercased_correctly_across_several_batches(
    compiled: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second piece of input repeats words that were lowercased in an earlier batch."""
    monkeypatch.setattr(compiled, "WIDE_BYTES", 100_000)
    letters = [chr(c) for c in range(0x410, 0x450)] * 2 + [chr(c) for c in range(0x4E00, 0x4E20)]
    words = [f"{one}\u00c9{other} " for one in letters for other in letters]
    assert len(set(words)) > 2 * compiled.c_tally.ROWS
    data = ["".join(words).encode(), "".join(words[:1000]).encode()]
    assert compiled.count(data, "letters") == python_kernel.count(data, "letters")


def test_very_long_words_are_lowercased(compiled: ModuleType) -> None:
    words = ["X" * 3_000_000, "\u00c9" * 700_000, "x" * 100_000 + "\u0130", "y"]
    data = "7".join(words).encode()
    expected = delta.pack({word.lower(): 1 for word in words})
    for size in (1000, 65_536, len(data)):
        assert compiled.count(strategies.cut(data, size), "letters") == expected


@given(st.lists(st.text(UNICODE, max_size=20), max_size=50), st.integers(1, 2**40))
def test_the_c_hash_table_can_count_a_list_of_arbitrary_words(
    compiled: ModuleType, words: list[str], times: int
) -> None:
    words = [word for word in words if word.isprintable()] + ["", "a b\n", "x" * 16, "\0"]
    table = compiled.new_table()
    table.count(words)
    table.count(words, times)
    expected = {word: (times + 1) * number for word, number in Counter(words).items()}
    assert table.pack() == delta.pack(expected)
    assert table.total == (times + 1) * len(words)


def test_the_c_hash_table_rejects_invalid_arguments(compiled: ModuleType) -> None:
    table = compiled.new_table()
    with pytest.raises(TypeError, match="Table"):
        table.feed(b"a b ", "no table")
    with pytest.raises(RuntimeError, match="in use"):
        table.feed(b"a b ", table)
    with pytest.raises(TypeError):
        table.count("words")
    with pytest.raises(TypeError):
        table.count([b"bytes"])
    with pytest.raises(UnicodeEncodeError):
        table.count(["\ud800"])
    assert (len(table), table.total) == (0, 0)


@given(strategies.counts, st.data())
def test_the_kernels_reject_the_same_corrupt_deltas(
    compiled: ModuleType, counts: dict[str, int], data: st.DataObject
) -> None:
    """Each delta has a few bytes changed, and may have a new length or a recomputed checksum."""
    packed = bytearray(delta.pack(counts))
    places = st.integers(0, len(packed) - 1)
    for place, value in data.draw(st.lists(st.tuples(places, st.integers(0, 255)), max_size=3)):
        packed[place] = value
    packed = (
        packed[: data.draw(st.integers(0, len(packed)))] if data.draw(st.booleans()) else packed
    )
    packed += data.draw(st.binary(max_size=2))
    if len(packed) >= delta.HEADER_BYTES and data.draw(st.booleans()):
        packed[4:20] = delta._digest(bytes(packed[20:]))
    damaged = bytes(packed)
    try:
        expected = delta.unpack(damaged)
    except delta.DeltaError:
        with pytest.raises(delta.DeltaError):
            compiled.Tally().add(damaged)
        return
    tally = compiled.Tally()
    tally.add(damaged)
    assert dict(tally.items()) == expected
    assert tally.pack() == damaged


def test_adding_several_deltas_at_once_is_the_same_as_adding_them_one_by_one(
    compiled: ModuleType,
) -> None:
    words = [f"{n:x}{'-with-a-long-suffix-too' * (n % 3 == 0)}" for n in range(12_000)]
    deltas = [
        delta.pack({word: len(word) + start for word in words[start::step]})
        for step in (2, 3, 1000)
        for start in range(min(step, 5))
    ]
    deltas += [delta.pack({}), delta.pack({"": 1, "a": 2})]
    together, single, reference = compiled.Tally(), compiled.Tally(), python_kernel.Tally()
    together.add(deltas[0])
    together.add(*deltas[1:])
    for one in deltas:
        single.add(one)
    reference.add(*deltas)
    assert together.pack() == single.pack() == reference.pack()
    assert together.total == single.total == reference.total
    assert together.get("0-with-a-long-suffix-too") == reference.get("0-with-a-long-suffix-too") > 0


def test_no_deltas_are_added_if_one_of_them_is_corrupt(compiled: ModuleType) -> None:
    fine = delta.pack({"a": 1})
    for tally in (python_kernel.Tally(), compiled.Tally()):
        tally.add()
        with pytest.raises(delta.DeltaError, match="checksum"):
            tally.add(fine, fine[:-1] + b"b", fine)
        assert (len(tally), tally.total) == (0, 0)
        tally.add(fine, fine)
        assert tally.get("a") == 2
    with pytest.raises(TypeError):
        compiled.Tally().add(fine, "text")


def disorder(tally: Any) -> float:
    """Return the fraction of a tally's first 10,000 words that are stored out of hash order.

    This is about 0.5 if the table has switched to a random hash function to defend itself against
    collisions, and much lower otherwise.
    """
    places = [delta.word_hash(word.encode()) for word, _ in islice(tally.items(), 10_000)]
    return sum(map(gt, places, places[1:])) / len(places)


@pytest.mark.parametrize("suffix", ["", "-with-a-long-suffix-too"])
def test_the_c_kernel_withstands_a_hash_collision_attack(compiled: ModuleType, suffix: str) -> None:
    """The counts must stay correct, and memory use must stay bounded."""
    words = [f"{n}{suffix}" for n in range(100_000)]
    packed = compiled.count([" ".join(words).encode()], "whitespace")
    everything = compiled.Tally()
    everything.add(packed)
    # Choose words that all hash to the first 1/32 of the table.
    crafted = [word for word, _ in islice(everything.items(), len(words) // 32)]
    halves = crafted[::2], crafted[1::2]
    deltas = [delta.pack(dict.fromkeys(half, 1)) for half in halves]

    for batch in ([0, 1, 0], [0] * 40 + [1]):
        added = [word for half in batch for word in halves[half]]
        alone, among_others = compiled.Tally(), compiled.Tally()
        among_others.add(packed)
        for tally in (alone, among_others):
            tally.add(*(deltas[half] for half in batch))
            assert tally._table.memory < (100 + len(suffix)) * len(tally) + 2**20
        assert alone.pack() == delta.pack(Counter(added))
        text = " ".join(words + added).encode()
        assert among_others.pack() == compiled.count([text], "whitespace")
        # A table switches to a random hash function only if the crafted words dominate it.
        assert disorder(alone) > 0.3 > disorder(among_others)

    among_others.subtract(deltas[0])
    assert dict(among_others.items()) == Counter(words + added) - Counter(halves[0])
    # Count the crafted words twice, to check that the second call can reuse the first call's table.
    for _ in range(2):
        counted = compiled.count([" ".join(crafted * 2).encode()], "whitespace")
        assert counted == delta.pack(dict.fromkeys(crafted, 2))


def test_numbered_words_are_not_mistaken_for_a_collision_attack(compiled: ModuleType) -> None:
    tally = compiled.Tally()
    for pattern in ("{}", "{:08x}", "user{:06}", "2026-11-{:05}", "{:05}-with-a-long-suffix-too"):
        text = " ".join(map(pattern.format, range(50_000)))
        tally.add(compiled.count([text.encode()], "whitespace"))
    assert disorder(tally) < 0.3


def test_the_words_of_one_part_are_not_mistaken_for_a_collision_attack(
    compiled: ModuleType,
) -> None:
    packed = compiled.count([" ".join(map(str, range(200_000))).encode()], "whitespace")
    tally = compiled.Tally(24)
    tally.add(compiled.divide(packed, 24)[7])
    assert disorder(tally) < 0.3


def test_a_tally_raises_an_error_only_if_its_total_exceeds_64_bits(compiled: ModuleType) -> None:
    tally = compiled.Tally()
    tally.add(delta.pack({"many": 2**40, "few": 1}))
    tally.add(delta.pack({"many": 2**40}))
    assert tally.get("many") == 2**41
    assert tally.top(1) == [("many", 2**41)]
    assert delta.unpack(tally.pack()) == {"few": 1, "many": 2**41}
    tally.add(delta.pack({"most": 2**64 - 1 - 2**41 - 1}))
    with pytest.raises(OverflowError, match="64 bits"):
        tally.add(delta.pack({"few": 1}))


def test_a_ranking_cannot_be_read_after_its_tally_changes(compiled: ModuleType) -> None:
    tally = compiled.Tally()
    tally.add(delta.pack({"a": 3, "b": 2, "c": 1}))
    groups, rows = tally.groups(0), tally.tsv(0)
    assert (next(groups), tally.get("a"), next(groups)) == ((3, ["a"]), 3, (2, ["b"]))
    tally.subtract(delta.pack({"c": 1}))
    for ranking in (groups, rows):
        with pytest.raises(RuntimeError, match="changed"):
            next(ranking)


def test_the_c_hash_table_uses_at_most_64_bytes_per_short_word(compiled: ModuleType) -> None:
    table = compiled.new_table()
    for start in range(0, 1_000_000, 10_000):
        table.feed(" ".join(f"w{n}" for n in range(start, start + 10_000)).encode() + b" ")
    table.finish()
    assert len(table) == 1_000_000
    assert table.memory <= 64 * len(table) + (1 << 17)


def test_long_words_with_common_prefixes_are_ordered_correctly(compiled: ModuleType) -> None:
    words = ["ab" * n for n in range(8, 900)] + ["ba" * n for n in range(8, 900)]
    words += [f"{'ab' * 20}{n:04}" for n in range(2000)]
    expected = delta.pack(dict.fromkeys(words, 1))
    assert compiled.count([" ".join(reversed(words)).encode()], "whitespace") == expected


def test_very_long_words_are_counted_regardless_of_how_the_input_is_divided(
    compiled: ModuleType,
) -> None:
    words = [b"x" * 3_000_000, "\u00e9".encode() * 700_000, b"y"]
    data = b" ".join(words)
    expected = delta.pack({word.decode(): 1 for word in words})
    for size in (1000, 65_536, len(data)):
        assert compiled.count(strategies.cut(data, size), "whitespace") == expected


@pytest.mark.parametrize(
    ("tokenizer", "character"), [("whitespace", "é"), ("letters", "x"), ("letters", "é")]
)
def test_a_word_may_reach_the_length_limit_but_not_exceed_it(
    compiled: ModuleType, tokenizer: str, character: str
) -> None:
    word = character.encode() * (LONGEST_WORD // len(character.encode()))
    expected = delta.pack({"a": 1, word.decode(): 2, "b": 1})
    for kernel in (compiled, python_kernel):
        pieces = strategies.cut(b"a " + word + b" " + word + b" b", 65_536)
        assert kernel.count(pieces, tokenizer) == expected
        for text in (word + character.encode(), word + character.encode() + b" b"):
            with pytest.raises(WordTooLong):
                kernel.count(strategies.cut(b"a " + text, 65_536), tokenizer)


def test_an_environment_variable_selects_the_python_kernel() -> None:
    command = [sys.executable, "-c", "from wc.counts import kernel; print(kernel.KERNEL)"]
    environment = os.environ | {"FAULTLINE_KERNEL": "python"}
    assert subprocess.check_output(command, env=environment, text=True) == "python\n"


RELEASE = """
import psutil
from wc.counts import c_kernel

def resident():
    return psutil.Process().memory_info().rss

pieces = (b" ".join(b"%030d" % (i * 1000 + n) for n in range(1000)) + b" " for i in range(150))
before = resident()
c_kernel.count(pieces, "whitespace")
kept = resident() - before
c_kernel.release_memory()
print(kept, resident() - before)
"""


@pytest.mark.usefixtures("compiled")
def test_releasing_memory_returns_it_to_the_operating_system() -> None:
    # Workers run with these settings (supervisor/programs.conf.j2).
    env = os.environ | {"MALLOC_MMAP_THRESHOLD_": "16777216", "MALLOC_TRIM_THRESHOLD_": "67108864"}
    output = subprocess.check_output([sys.executable, "-c", RELEASE], env=env)
    kept, left = map(int, output.split())
    assert left < kept / 4
