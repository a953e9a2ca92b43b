"""Both the C kernel and the Python kernel count words and add up deltas correctly."""

import tracemalloc
from collections import Counter
from itertools import repeat

import hiredis
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.runner.machine import skip
from tests.wc.support import strategies
from wc.counts import delta, python_kernel
from wc.counts import kernel as counting
from wc.counts.delta import DeltaError
from wc.counts.tally import new_tally
from wc.protocol.word_groups import tsv_rows
from wc.text import split_boundaries
from wc.text.utf8_stream import BadEncoding


@pytest.fixture(scope="module", params=["c", "python"], autouse=True)
def kernel(request):
    """Run every test in this module once with each kernel."""
    if request.param == "c":
        try:
            from wc.counts import c_kernel as module  # noqa: PLC0415 - it may not be built
        except ImportError as error:
            skip(f"{error}: build it with `python -m provision.software.extension`")
    else:
        module = python_kernel
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(counting, "count", module.count)
        patch.setattr(counting, "divide", module.divide)
        patch.setattr(f"{__name__}.new_tally", module.Tally)
        yield


def count(data, size, tokenizer="whitespace", errors="strict"):
    return counting.count(strategies.cut(data, size), tokenizer, errors)


def split_regions(data, size):
    def boundary(x):
        *_, last = split_boundaries.find_boundary(lambda at, n: data[at : at + n], len(data), x)
        return last

    for at in range(0, len(data), size):
        yield boundary(at), boundary(min(at + size, len(data)))


def bad_offsets(data):
    """Return the offset of every invalid sequence in ``data``, according to Python's decoder."""
    found, at = [], 0
    while True:
        try:
            data[at:].decode()
        except UnicodeDecodeError as error:
            found.append(at + error.start)
            at += error.end
        else:
            return found


@given(strategies.nasty_bytes, strategies.sizes, strategies.sizes)
def test_the_whitespace_tokenizer_gives_the_same_counts_after_a_file_is_split(data, split, piece):
    tally = new_tally()
    for start, stop in split_regions(data, split):
        tally.add(count(data[start:stop], piece, errors="replace"))
    expected = Counter(data.decode(errors="replace").split())
    assert dict(tally.items()) == expected
    assert tally.pack() == delta.pack(expected)


@given(strategies.nasty_bytes, strategies.sizes, strategies.sizes)
def test_the_letters_tokenizer_gives_the_same_counts_after_a_file_is_split(data, split, piece):
    tally = new_tally()
    for start, stop in split_regions(data, split):
        tally.add(count(data[start:stop], piece, "letters", "replace"))
    assert tally.pack() == count(data, max(1, len(data)), "letters", "replace")


@given(strategies.nasty_bytes, strategies.sizes, strategies.sizes)
def test_a_split_fails_only_if_it_contains_an_invalid_byte(data, split, piece):
    bad = bad_offsets(data)
    for start, stop in split_regions(data, split):
        in_split = [offset for offset in bad if start <= offset < stop]
        if in_split:
            with pytest.raises(BadEncoding) as caught:
                count(data[start:stop], piece)
            assert start + caught.value.offset == in_split[0]
            assert caught.value.reason
        else:
            expected = Counter(strategies.spaced_words(data[start:stop].decode()))
            assert delta.unpack(count(data[start:stop], piece)) == expected


def test_a_word_that_spans_many_splits_is_counted_once():
    data = b"x" * 300_000 + b" y " + b"z" * 100_000
    total = Counter()
    for start, stop in split_regions(data, 10_007):
        total.update(delta.unpack(count(data[start:stop], 4096)))
    assert total == Counter(data.decode().split())


@pytest.mark.parametrize("tokenizer", ["whitespace", "letters"])
def test_input_without_words_gives_an_empty_delta(tokenizer):
    assert counting.count([], tokenizer) == delta.pack({})
    assert counting.count([b"", b" \n"], tokenizer) == delta.pack({})


def test_an_unknown_tokenizer_or_error_mode_is_rejected():
    with pytest.raises(ValueError, match="tokenizer 'x'"):
        counting.count([], "x")
    with pytest.raises(ValueError, match=r"'ignore'.* strict or replace"):
        counting.count([], "whitespace", "ignore")


def test_a_read_error_is_propagated():
    def broken():
        yield b"a "
        raise OSError("disk")

    with pytest.raises(OSError, match="disk"):
        counting.count(broken(), "whitespace")


def test_memory_use_does_not_grow_with_the_input():
    """Counting 16 MB of text with few distinct words must use less than 8 MB of memory."""
    piece = b"".join(b"%063d " % n for n in range(1024))  # long words keep the test fast
    tracemalloc.start()
    try:
        counting.count(repeat(piece, 256), "whitespace")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 8_000_000


@given(st.lists(strategies.counts, max_size=4))
def test_a_tally_behaves_like_a_counter(many):
    tally, expected = new_tally(), Counter()
    for counts in many:
        tally.add(delta.pack(counts))
        expected.update(counts)
    assert dict(tally.items()) == expected
    assert (len(tally), tally.total) == (len(expected), expected.total())
    assert all(tally.get(word) == number for word, number in expected.items())
    assert tally.get("no such word") == 0
    assert tally.pack() == delta.pack(expected)
    for counts in many:
        tally.subtract(delta.pack(counts))
    assert (len(tally), tally.total, tally.pack()) == (0, 0, delta.pack({}))


@given(strategies.counts, st.integers(0, 14))
def test_the_most_frequent_words_are_in_the_same_order_as_in_redis(counts, k):
    """Like ZREVRANGE, a tally sorts words by count and then by bytes, in descending order."""
    tally = new_tally()
    tally.add(delta.pack(counts))
    ordered = sorted(counts.items(), key=lambda pair: (pair[1], pair[0].encode()), reverse=True)
    assert tally.top(k) == (ordered[:k] if k else ordered)
    first = tally.first(k)
    assert first.top(0) == tally.top(k)
    assert first.pack() == delta.pack(dict(tally.top(k)))
    assert first.total == sum(count for _, count in tally.top(k))


def test_words_with_equal_counts_are_ranked_by_their_utf8_bytes():
    """Sorting by UTF-16 code units would put these two characters in the opposite order."""
    tally = new_tally()
    tally.add(delta.pack({"\uffff": 1, "\U00010000": 1}))
    assert tally.top(0) == [("\U00010000", 1), ("\uffff", 1)]
    with pytest.raises(ValueError, match="negative, got -1"):
        tally.top(-1)


@pytest.mark.parametrize("less", [{"a": 1, "b": 3}, {"a": 1, "c": 1}])
def test_a_tally_refuses_a_subtraction_that_would_make_a_count_negative(less):
    tally = new_tally()
    tally.add(delta.pack({"a": 1, "b": 2}))
    before = tally.pack()
    with pytest.raises(ValueError, match="Cannot subtract"):
        tally.subtract(delta.pack(less))
    assert (tally.pack(), tally.total) == (before, 3)


def test_a_corrupt_delta_leaves_the_tally_unchanged():
    tally = new_tally()
    tally.add(delta.pack({"a": 1}))
    for change in (tally.add, tally.subtract):
        with pytest.raises(DeltaError):
            change(delta.pack({"a": 1})[:-1])
    assert dict(tally.items()) == {"a": 1}


def test_a_large_tally_is_sorted_correctly_if_its_counts_vary_widely():
    tally = new_tally()
    counts = {f"{number:x}": number % 97 + number // 8000 * 60_000 + 1 for number in range(10_000)}
    tally.add(delta.pack(counts))
    ordered = sorted(counts.items(), key=lambda pair: (pair[1], pair[0]), reverse=True)
    for k in (1, 8000, 12_000, 0):
        assert tally.top(k) == (ordered[:k] if k else ordered)


@given(strategies.counts, st.sampled_from([1, 2, 3, 7, 300]))
def test_a_delta_is_divided_by_hash_range_into_canonical_deltas(counts, parts):
    counts |= {"x" * 300: 1}  # only one part needs two bytes for its lengths
    expected = [{} for _ in range(parts)]
    for word, number in counts.items():
        expected[delta.word_hash(word.encode()) * parts >> 32][word] = number
    assert counting.divide(delta.pack(counts), parts) == list(map(delta.pack, expected))


def test_a_corrupt_delta_cannot_be_divided():
    with pytest.raises(DeltaError, match="checksum"):
        counting.divide(delta.pack({"a": 1})[:-1] + b"b", 2)


@pytest.mark.parametrize("taken", [[5], range(16)], ids=["one part", "all parts"])
def test_a_tally_for_one_part_adds_up_any_deltas_correctly(taken):
    parts = counting.divide(delta.pack({str(n): n for n in range(1, 30_000)}), 16)
    tally, expected = new_tally(16), Counter()
    for packed in (parts[number] for number in taken):
        tally.add(packed, packed)
        expected.update({word: 2 * n for word, n in delta.unpack(packed).items()})
    assert tally.pack() == delta.pack(expected)


@pytest.mark.parametrize("k", [0, 3])
def test_a_tally_formats_its_top_words_as_tsv(k):
    special = ["", *(f"{'é' * n}{c}{'x' * n}" for c in '"\t\n\r\0,\\' for n in (0, 3, 8, 30))]
    counts = {word: 7**n % 10**18 for n, word in enumerate([*special, '"' * 600_000])}
    counts |= {f"word{n}": n % 11 + 1 for n in range(30_000)}
    tally = new_tally()
    assert not list(tally.tsv(k))
    tally.add(delta.pack(counts))
    expected = "".join(tsv_rows(number, [word]) for word, number in tally.top(k))
    assert b"".join(tally.tsv(k)) == expected.encode()


@pytest.mark.parametrize(("k", "sizes"), [(0, [3, 3, 1]), (3, [3]), (4, [3, 1])])
def test_a_tally_encodes_its_top_words_as_arguments_for_zadd(k, sizes):
    words = ["", "é\r\n$1\0", "a" * 9, "b" * 10, "c" * 100_000, "d", "e"]
    tally = new_tally()
    assert not list(tally.resp(k, 3))
    tally.add(delta.pack({word: 10 ** (3 * n) for n, word in enumerate(words)}))

    numbers, pairs = zip(*tally.resp(k, 3), strict=True)
    arguments = tuple(item for word, count in tally.top(k) for item in (count, word))
    assert list(numbers) == sizes
    assert b"*%d\r\n" % len(arguments) + b"".join(pairs) == hiredis.pack_command(arguments)
