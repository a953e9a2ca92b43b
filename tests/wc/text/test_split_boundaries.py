"""Split boundaries are moved so that they never cut a word or a character in two."""

import re
from itertools import chain, pairwise

from hypothesis import given
from hypothesis import strategies as st

from tests.wc.support import strategies
from wc.text import split_boundaries


def reader(data):
    return lambda offset, n: data[offset : offset + n]


def boundary(data, x):
    *_, last = split_boundaries.find_boundary(reader(data), len(data), x)
    return last


def regions(data, size):
    return [
        (boundary(data, at), boundary(data, min(at + size, len(data))))
        for at in range(0, len(data), size)
    ]


def test_the_whitespace_regex_agrees_with_str_split():
    text = "".join(map(chr, chain(range(0xD800), range(0xE000, 0x110000))))
    found = [match.group().decode() for match in split_boundaries._SPACE.finditer(text.encode())]
    assert found == strategies.SPACES


def test_the_single_character_regex_agrees_with_the_utf8_decoder():
    """Try every lead byte, followed by bytes from the edges of the valid continuation ranges."""
    edges = [b"", *(bytes([b]) for b in (0x41, 0x7F, 0x80, 0x8F, 0x90, 0x9F, 0xA0, 0xBF, 0xC2))]
    for lead in range(256):
        for second in edges:
            for third in edges if second else edges[:1]:
                for fourth in (b"", b"A", b"\x80") if third else edges[:1]:
                    data = bytes([lead]) + second + third + fourth
                    unit = split_boundaries._UNIT.match(data)
                    assert unit is not None
                    rest = data[unit.end() :].decode(errors="replace")
                    assert data.decode(errors="replace")[1:] == rest
                    assert len(unit.group().decode(errors="replace")) == 1


@given(strategies.nasty_bytes, strategies.sizes)
def test_a_file_is_divided_into_splits_without_gaps_or_broken_words(data, size):
    found = regions(data, size)
    assert all(a[1] == b[0] for a, b in pairwise(found))
    if data:
        assert (found[0][0], found[-1][1]) == (0, len(data))
    assert all(start <= stop for start, stop in found)
    words = [w for a, b in found for w in data[a:b].decode(errors="replace").split()]
    assert words == data.decode(errors="replace").split()


@given(st.text(st.sampled_from("aé \n\x85\u2003\u3000"), max_size=60), strategies.sizes)
def test_a_word_belongs_to_the_split_in_which_it_starts(text, size):
    data = text.encode()
    found = regions(data, size)
    for word in re.finditer(r"\S+", text):
        begin = len(text[: word.start()].encode())
        start, stop = found[begin // size]
        assert start <= begin < begin + len(word.group().encode()) <= stop


@given(strategies.nasty_bytes)
def test_a_later_offset_never_gives_an_earlier_boundary(data):
    found = [boundary(data, x) for x in range(-1, len(data) + 2)]
    assert found == sorted(found)


def test_a_multibyte_space_is_found_even_if_it_spans_two_blocks():
    for shift in range(-4, 5):
        data = b"x" * (split_boundaries.BLOCK_BYTES + shift) + "\u3000y".encode()
        end = split_boundaries.BLOCK_BYTES + shift
        assert boundary(data, 1) == end


def test_a_long_word_belongs_to_the_first_split_that_it_overlaps():
    data = b"x" * 1_000_000
    assert regions(data, 500_000) == [(0, len(data)), (len(data), len(data))]


def test_the_search_for_a_boundary_reports_its_position_after_each_block():
    """A reader uses these positions to stop early, instead of scanning all of a very long word."""
    data = b"x" * 1_000_000
    places = list(split_boundaries.find_boundary(reader(data), len(data), 7))
    assert places == sorted(set(places))
    assert places[0] < 2 * split_boundaries.BLOCK_BYTES
    assert places[-1] == len(data)
