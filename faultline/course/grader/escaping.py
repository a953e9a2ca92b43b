"""Escape untrusted text for terminals and spreadsheets."""

from __future__ import annotations

from collections.abc import Mapping

#: Spreadsheets treat a cell that starts with one of these characters as a formula.
FORMULA_PREFIXES = ("=", "+", "-", "@")


def plain(text: str) -> str:
    """Escape newlines and other control characters, so that a string prints on one line."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def escape_row(row: Mapping[str, object]) -> dict[str, object]:
    """Escape a CSV row, prefixing an apostrophe to any string that looks like a formula."""
    return {column: _escape_cell(value) for column, value in row.items()}


def _escape_cell(value: object) -> object:
    if not isinstance(value, str):
        return value
    if value.startswith(FORMULA_PREFIXES):
        return f"'{plain(value)}"
    return plain(value)
