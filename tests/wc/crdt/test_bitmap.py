"""Bitmaps behave like sets of integers, and use the same bit order as Redis."""

from __future__ import annotations

from functools import reduce

from hypothesis import given
from hypothesis import strategies as st

from wc.crdt import bitmap

numbers = st.sets(st.integers(0, 70))


def of(seqs: set[int]) -> bytearray:
    bits = bytearray()
    for seq in seqs:
        bitmap.add(bits, seq)
    return bits


def test_a_bitmap_uses_the_same_bit_order_as_redis() -> None:
    assert of({0, 9}) == b"\x80\x40"


@given(numbers)
def test_a_bitmap_has_the_same_members_as_a_set(a: set[int]) -> None:
    bits = of(a)
    assert list(bitmap.members(bits)) == sorted(a)
    assert bitmap.count(bits) == len(a)
    assert {seq for seq in range(90) if bitmap.contains(bits, seq)} == a
    assert bitmap.prefix(bits) == next(n for n in range(80) if n + 1 not in a)
    bitmap.add(bits, 99)  # resizing would fail if a function above still held a memoryview
    assert list(bitmap.members(bits)) == sorted(a | {99})


@given(st.lists(numbers, max_size=4), numbers)
def test_union_intersection_and_difference_match_the_set_operations(
    sets: list[set[int]], a: set[int]
) -> None:
    every = [of(one) for one in sets]
    lengths = [len(bits) for bits in every]
    both = bitmap.union(every), bitmap.intersection(every)
    assert set(bitmap.members(both[0])) == set().union(*sets)
    assert set(bitmap.members(both[1])) == (reduce(set.intersection, sets) if sets else set())
    assert [len(bits) for bits in both] == [max(lengths, default=0), min(lengths, default=0)]
    for bits, one in zip(every, sets, strict=True):
        rest = bitmap.difference(bits, of(a))
        assert set(bitmap.members(rest)) == one - a
        assert len(rest) == len(bits)


@given(numbers, st.integers(0, 80))
def test_the_upper_bound_of_a_bitmap_range_is_inclusive(a: set[int], last: int) -> None:
    assert bitmap.truncated(of(a), last) == of({seq for seq in a if seq <= last})
    assert bitmap.bits_up_to(last) == of(set(range(1, last + 1)))


def test_a_prefix_can_end_at_any_bit_of_a_byte() -> None:
    for last in range(25):
        bits = bitmap.bits_up_to(last)
        assert bitmap.prefix(bits) == last
        assert bitmap.last(bits) == last
