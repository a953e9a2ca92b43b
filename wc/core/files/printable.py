"""Printable file names: a name may contain control characters, or bytes that are not UTF-8."""

from __future__ import annotations

import os

from wc.core.files.links import without_secret


def printable(name: str) -> str:
    """Return the name with its unprintable characters escaped as in Python, and a link without
    its secret."""
    text = os.fsencode(without_secret(name)).decode(errors="backslashreplace")
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)
