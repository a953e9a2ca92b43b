r"""Read CSV files whose quotes do not follow the standard.

With --quoting none, quotes are ordinary text. With --quoting backslash, \" is a quote and \\ is a
backslash. Either way, the quotes that are text are masked with bytes that never occur in UTF-8.
What remains is standard CSV of the same length, so the parser and the search for record boundaries
need no other rules. The values are unmasked afterwards.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

_QUOTE, _BACKSLASH, _ESCAPE = b"\xff", b"\xfe", b"\xfd"


def mask(data: bytes, quoting: str) -> bytes:
    """Hide the quotes that are text. ``data`` must not start in the middle of an escape."""
    if quoting == "backslash":
        return data.replace(b"\\\\", _ESCAPE + _BACKSLASH).replace(b'\\"', _ESCAPE + _QUOTE)
    return data.replace(b'"', _QUOTE) if quoting == "none" else data


def masked(pieces: Iterable[bytes], quoting: str) -> Iterator[bytes]:
    """Apply `mask` to a stream, whose chunks may end anywhere."""
    begun = b""
    for piece in pieces:
        data = mask(begun + piece, quoting)
        begun = b"\\" if quoting == "backslash" and data.endswith(b"\\") else b""
        yield data.removesuffix(begun)
    yield begun


def unmask(data: bytes, quote: bytes = b'"') -> bytes:
    """Restore the text that `mask` hid, writing each quote as ``quote``."""
    return data.replace(_ESCAPE, b"").replace(_BACKSLASH, b"\\").replace(_QUOTE, quote)


def unmask_text(text: str, escape: str = "") -> str:
    """Like `unmask`, for text that was decoded with surrogateescape.

    Each escaping backslash is written as ``escape``.
    """
    return text.replace("\udcfd", escape).replace("\udcfe", "\\").replace("\udcff", '"')
