"""The values of operations: how they are stored, and when two are equal."""

from __future__ import annotations

import json
from typing import Any


def _known(value: object) -> object:
    """Return a value that JSON does not know as one that it does."""
    if value is ...:  # nobody has set it
        return None
    if isinstance(value, bytes):  # as clients read what was written as text
        return value.decode(errors="backslashreplace")
    return list(value) if isinstance(value, set | frozenset) else repr(value)


def plain(value: Any) -> Any:
    """Return a copy of a value that has only the types of JSON."""
    return json.loads(json.dumps(value, default=_known))


def canonical(value: Any) -> str:
    """Return a plain value as JSON: the same text for equal values."""
    return json.dumps(value, sort_keys=True)
