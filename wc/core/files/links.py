"""Redact the query strings of HTTP URLs, which may contain secrets such as signatures.

A job stores the full URL because its workers need it. Messages, logs, command lines, recorded runs
and map-reduce keys use `without_secret(link)` instead.
"""

from __future__ import annotations

import hashlib

_HIDDEN = "hidden-"


def is_link(path: str) -> bool:
    return path.startswith(("http://", "https://"))


def without_secret(path: str) -> str:
    """Replace the query string of an HTTP URL with a hash. Other paths are returned unchanged.

    The hash keeps URLs distinct when they differ only in their query strings.
    """
    name, _, query = path.partition("?")
    if not (query and is_link(path)) or query.startswith(_HIDDEN):
        return path
    return f"{name}?{_HIDDEN}{hashlib.sha256(query.encode(errors='replace')).hexdigest()[:8]}"


def without_secrets(patterns: str) -> str:
    """Redact every URL in a newline-separated list of globs and URLs."""
    return "\n".join(map(without_secret, patterns.split("\n")))
