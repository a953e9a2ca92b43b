"""Safely display file names that may contain control characters or invalid UTF-8."""

from __future__ import annotations

import os

from wc.core.files.links import without_secret


def printable(name: str) -> str:
    """Escape unprintable characters in a file name, and redact the query string if it is a URL."""
    text = os.fsencode(without_secret(name)).decode(errors="backslashreplace")
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)
