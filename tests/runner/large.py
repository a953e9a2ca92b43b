"""Marks for the tests that run only in `scripts/test --nightly`, or with FAULTLINE_LARGE=1."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

large = pytest.mark.large


def each(every: int, values: Iterable[Any]) -> list[Any]:
    """Return ``values`` for `parametrize`, with most of them marked as `large`.

    With ``every=3``, for example, every third value is left unmarked, so that it always runs.
    """
    return [v if n % every == 0 else pytest.param(v, marks=large) for n, v in enumerate(values)]


def all_but(values: Iterable[Any], *quick: Any) -> list[Any]:
    """Return ``values`` for `parametrize`, with all except ``quick`` marked as `large`."""
    values = list(values)
    assert all(value in values for value in quick)
    return [value if value in quick else pytest.param(value, marks=large) for value in values]
