"""A lookup finds the counts of selected words in packed deltas."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.wc.counts.test_word_order import SHORT_COLLISIONS
from tests.wc.support import strategies
from wc.counts import delta, word_lookup
from wc.counts.word_lookup import Lookup


@given(
    st.lists(strategies.counts, max_size=4),
    strategies.counts,
    st.lists(strategies.words, min_size=1),
)
def test_a_lookup_adds_and_subtracts_deltas(
    many: list[dict[str, int]], subtracted: dict[str, int], other_words: list[str]
) -> None:
    expected = Counter[str]()
    for counts in many:
        expected.update(counts)
    found = Lookup([*expected, *other_words])
    found.add(*map(delta.pack, many), delta.pack(subtracted))
    found.subtract(delta.pack(subtracted))
    assert {word: found.get(word) for word in expected} == expected
    assert all(found.get(word) == expected[word] for word in other_words)


@pytest.mark.parametrize("guesses", [word_lookup.GUESSES, 0, 1])
def test_a_lookup_finds_every_word_in_a_large_delta_despite_hash_collisions(
    monkeypatch: pytest.MonkeyPatch, guesses: int
) -> None:
    monkeypatch.setattr(word_lookup, "GUESSES", guesses)
    words = [*SHORT_COLLISIONS, *(f"word-{n}" for n in range(2000)), "long " * 60]
    counts = {word: number for number, word in enumerate(words, 1)}
    found = Lookup([*words, *(f"no-{word}" for word in words)])
    found.add(delta.pack(counts))
    assert {word: found.get(word) for word in words} == counts
    assert not any(found.get(f"no-{word}") for word in words)


def test_a_damaged_delta_is_refused() -> None:
    with pytest.raises(delta.DeltaError, match="checksum mismatch"):
        Lookup(["a"]).add(delta.pack({"a": 1})[:-1] + b"b")
