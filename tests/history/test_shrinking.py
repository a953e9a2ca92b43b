"""Minimizing a failing input."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from faultline.history.shrinking import shrink


def test_shrinking_finds_the_smallest_failing_subset() -> None:
    tried: list[Any] = []

    def fails(items: Sequence[int]) -> bool:
        tried.append(items)
        return {3, 11} <= set(items)

    assert shrink(range(16), fails) == [3, 11]
    assert len(tried) < 50
    assert shrink([1], lambda _: True) == []  # even the empty list fails, so no item is needed
