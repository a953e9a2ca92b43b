"""Make it safe for several threads to decode a class with msgspec."""

from __future__ import annotations

from typing import TypeVar

import msgspec

T = TypeVar("T", bound=type)


def decodable(kind: T) -> T:
    """Have msgspec analyze a class now. Decorate any class that threads may decode at once.

    Otherwise, msgspec does so on first use, and caches its analysis before it is complete. A second
    thread that finds it in that state crashes the process.
    """
    msgspec.json.Decoder(kind)
    return kind
