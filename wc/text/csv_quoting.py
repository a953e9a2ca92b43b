r"""Read CSV files whose quotes or escapes do not follow the standard.

The styles "standard" and "pandas" need no changes. These are the other values of --quoting:

- none: Quotes are ordinary text.
- backslash: \" is a quote, and \\ is a backslash.
- spark: The same, except that \\ is two backslashes in a field without quotes.
- escaped: Quotes are ordinary text, a backslash escapes the next character, and \N is null.

In each case, the special characters that are text are masked with bytes that never occur in UTF-8.
What remains is standard CSV of the same length, so the parser and the search for record boundaries
need no other rules. The values are unmasked afterwards.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

#: The values of --quoting that only differ in whether odd quotes are errors.
UNMASKED = ("standard", "pandas")

#: The pattern for a quoted field in standard CSV, in which any other quote is doubled. The patterns
#: built on it use (?>(?:...)*) instead of (?:...)*+, which has a bug in Python 3.11.2.
QUOTED_FIELD = r'"[^"]*+(?:""[^"]*+)*+"'

#: The masks for a quote and a backslash that are text.
_QUOTE = b"\xff"
_BACKSLASH = b"\xfe"
#: The mask for a backslash that escapes a quote or another backslash.
_ESCAPE = b"\xfd"
#: The mask for a backslash that escapes any other character, as in \t.
_LETTER_ESCAPE = b"\xfc"
#: The mask for a backslash that is an escape in a quoted field, but text in any other.
QUOTED_ESCAPE = b"\xfb"

#: The text that each masked escape stands for.
_UNESCAPED = {
    _LETTER_ESCAPE + b"0": b"\0",
    _LETTER_ESCAPE + b"a": b"\a",
    _LETTER_ESCAPE + b"b": b"\b",
    _LETTER_ESCAPE + b"f": b"\f",
    _LETTER_ESCAPE + b"n": b"\n",
    _LETTER_ESCAPE + b"r": b"\r",
    _LETTER_ESCAPE + b"t": b"\t",
    _LETTER_ESCAPE + b"v": b"\v",
    _LETTER_ESCAPE + b"\xf8": b",",
    _LETTER_ESCAPE + b"\xf9": b";",
    _LETTER_ESCAPE + b"\xfa": b"|",
}
#: The mask for a backslash and the separator or line break that follows it.
_MASKED = {b"\\" + text: escape for escape, text in _UNESCAPED.items()}
_NULL = re.compile(
    rb"\xfcN"  # a masked \N
    rb'(?<![^\n"]..)'  # at the start of a value
    rb'(?=[\n"])'  # and at its end
)


def mask(data: bytes, quoting: str) -> bytes:
    """Hide the special characters that are text. ``data`` must not start inside an escape."""
    if quoting in UNMASKED:
        return data
    if quoting == "none":
        return data.replace(b'"', _QUOTE)
    if quoting == "escaped":
        return _mask_all_escapes(data.replace(b'"', _QUOTE))
    if quoting == "spark":
        return _mask_quote_escapes(data, backslash_escape=QUOTED_ESCAPE)
    return _mask_quote_escapes(data, backslash_escape=_ESCAPE)


def _mask_quote_escapes(data: bytes, backslash_escape: bytes) -> bytes:
    r"""Mask each \" and \\. The first half of a \\ becomes ``backslash_escape``."""
    if b"\\" not in data:
        return data

    data = data.replace(b"\\\\", backslash_escape + _BACKSLASH)
    return data.replace(b'\\"', _ESCAPE + _QUOTE)


def _mask_all_escapes(data: bytes) -> bytes:
    """Mask the backslashes in data in which any character can be escaped."""
    if b"\\" not in data:
        return data

    data = data.replace(b"\\\\", _ESCAPE + _BACKSLASH)
    data = re.sub(rb"\\[,;|\t\r\n]", lambda escape: _MASKED[escape[0]], data)
    # A backslash in the last byte stays, because we cannot see yet what it escapes.
    return data[:-1].replace(b"\\", _LETTER_ESCAPE) + data[-1:]


def masked(pieces: Iterable[bytes], quoting: str) -> Iterator[bytes]:
    """Apply `mask` to a stream, whose chunks may end anywhere."""
    held_back = b""
    for piece in pieces:
        data = mask(held_back + piece, quoting)
        ends_in_escape = quoting not in UNMASKED and data.endswith(b"\\")
        held_back = b"\\" if ends_in_escape else b""
        yield data.removesuffix(held_back)
    yield held_back


def without_nulls(lines: bytes) -> tuple[bytes, int]:
    """Empty the null values, and count them. Each line has a masked value, which may be quoted."""
    return _NULL.subn(b"", lines) if _LETTER_ESCAPE in lines else (lines, 0)


def unmask(data: bytes, quote: bytes = b'"') -> bytes:
    """Restore the text that `mask` hid, writing each quote as ``quote``."""
    if _LETTER_ESCAPE in data:
        data = re.sub(rb"\xfc(.)", lambda escape: _UNESCAPED.get(escape[0], escape[1]), data)
    data = data.replace(_ESCAPE, b"").replace(QUOTED_ESCAPE, b"")
    return data.replace(_BACKSLASH, b"\\").replace(_QUOTE, quote)


def unmask_text(text: str) -> str:
    """Like `unmask`, for text that was decoded with surrogateescape."""
    if text.isascii():
        return text
    return unmask(text.encode(errors="surrogateescape")).decode(errors="surrogateescape")
