"""The binary encoding of keys and values is reversible, and preserves their order."""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.runner.random_examples import UNICODE
from wc.mapreduce.ordered_encoding import NotEncodable, decode, encode

INTEGERS = st.integers() | st.integers(-(2**70), 2**70)
FLOATS = st.floats(allow_nan=False)
NUMBERS = INTEGERS | FLOATS | st.integers(-3, 3) | st.integers(-6, 6).map(lambda n: n / 2)
SCALARS = st.text(UNICODE) | st.binary() | INTEGERS | FLOATS
VALUES = st.recursive(SCALARS, lambda inner: st.lists(inner, max_size=4).map(tuple))


@given(VALUES)
@example(("a\0b", b"\0\0"))
def test_decoding_returns_the_original_value(value: Any) -> None:
    found = decode(encode(value))
    assert repr(found) == repr(value)


@given(st.one_of(*(st.tuples(kind, kind) for kind in (st.text(UNICODE), st.binary(), NUMBERS))))
def test_encoding_preserves_the_order_of_values(pair: tuple[Any, Any]) -> None:
    one, other = pair
    if one != other:  # equal values can have different encodings, such as 0.0 and -0.0
        assert (encode(one) < encode(other)) == (one < other)
        assert (encode((one, "x")) < encode((other, "a"))) == (one < other)
    else:
        assert encode((one, "a")) < encode((other, "x"))


def test_encoded_values_have_a_fixed_order_even_if_their_types_differ() -> None:
    values = [b"z", "a", "a\0", "a\0b", "aa", (), ("a",), ("a", 1), ("b",), -math.inf, -1e99]
    values += [-(2**99), -1, -0.5, 0, 0.5, 7, 7.0, 2.0**64, 2**64 + 1, 2**99, math.inf, math.nan]
    assert sorted(map(encode, reversed(values))) == list(map(encode, values))


@pytest.mark.parametrize("value", [None, True, ["a"], {"a": 1}, ("a", None), 2**2048])
def test_unsupported_values_are_rejected(value: Any) -> None:
    with pytest.raises(NotEncodable):
        encode(value)
