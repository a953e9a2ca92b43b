"""Marks for tests that take minutes, and only run with FAULTLINE_LARGE=1."""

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
    """Return ``values`` for `parametrize`. One in ``every`` always runs, and the rest are large."""
    return [v if n % every == 0 else pytest.param(v, marks=large) for n, v in enumerate(values)]
