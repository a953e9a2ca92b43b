"""Pytest marks for tests that take minutes. These tests run only with FAULTLINE_LARGE=1."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

import pytest

large = pytest.mark.skipif(
    os.environ.get("FAULTLINE_LARGE") != "1",
    reason="takes several minutes (set FAULTLINE_LARGE=1 to run)",
)


def each(every: int, values: Sequence[Any]) -> list[Any]:
    """Return ``values`` for `parametrize`, with most of them marked as `large`.

    With ``every=3``, for example, every third value is left unmarked, so that it always runs.
    """
    return [v if n % every == 0 else pytest.param(v, marks=large) for n, v in enumerate(values)]
