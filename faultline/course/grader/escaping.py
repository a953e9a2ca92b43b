"""Escape untrusted text for terminals and spreadsheets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

#: Spreadsheets treat a cell that starts with one of these characters as a formula.
FORMULA = ("=", "+", "-", "@")


def plain(text: str) -> str:
    """Escape newlines and other control characters, so that a string prints on one line."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def cells(row: Mapping[str, Any]) -> dict[str, Any]:
    """Escape a CSV row, prefixing an apostrophe to any string that looks like a formula."""
    return {name: _cell(value) if isinstance(value, str) else value for name, value in row.items()}


def _cell(text: str) -> str:
    return f"'{plain(text)}" if text.startswith(FORMULA) else plain(text)
