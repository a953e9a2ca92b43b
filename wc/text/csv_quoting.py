r"""Read CSV files whose quotes or escapes do not follow the standard.

These are the other values of --quoting:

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

#: The masks for a backslash that only escapes punctuation, for one that can also escape a letter,
#: and for one that is ordinary text outside quotes.
_ESCAPE, _LETTER_ESCAPE, QUOTED_ESCAPE = b"\xfd", b"\xfc", b"\xfb"
_QUOTE, _BACKSLASH = b"\xff", b"\xfe"
#: The characters that can follow _LETTER_ESCAPE, and what they stand for.
_MEANINGS = dict(zip(b"0abfnrtv\xf8\xf9\xfa", b"\0\a\b\f\n\r\t\v,;|", strict=True))
_UNESCAPED = {_LETTER_ESCAPE + bytes([code]): bytes([text]) for code, text in _MEANINGS.items()}
_MASKED = {b"\\" + text: escape for escape, text in _UNESCAPED.items()}
_NULL = re.compile(rb'\xfcN(?<![^\n"]..)(?=[\n"])')


def mask(data: bytes, quoting: str) -> bytes:
    """Hide the special characters that are text. ``data`` must not start inside an escape."""
    if quoting in ("none", "escaped"):
        data = data.replace(b'"', _QUOTE)
    if quoting in ("standard", "none") or b"\\" not in data:
        return data
    data = data.replace(b"\\\\", (QUOTED_ESCAPE if quoting == "spark" else _ESCAPE) + _BACKSLASH)
    if quoting != "escaped":
        return data.replace(b'\\"', _ESCAPE + _QUOTE)
    data = re.sub(rb"\\[,;|\t\r\n]", lambda escape: _MASKED[escape[0]], data)
    return data[:-1].replace(b"\\", _LETTER_ESCAPE) + data[-1:]


def masked(pieces: Iterable[bytes], quoting: str) -> Iterator[bytes]:
    """Apply `mask` to a stream, whose chunks may end anywhere."""
    begun = b""
    for piece in pieces:
        data = mask(begun + piece, quoting)
        begun = b"\\" if quoting != "standard" and data.endswith(b"\\") else b""
        yield data.removesuffix(begun)
    yield begun


def without_nulls(lines: bytes) -> tuple[bytes, int]:
    """Empty the null values, and count them. Each line has a masked value, which may be quoted."""
    return _NULL.subn(b"", lines) if _LETTER_ESCAPE in lines else (lines, 0)


def unmask(data: bytes, quote: bytes = b'"') -> bytes:
    """Restore the text that `mask` hid, writing each quote as ``quote``."""
    if _LETTER_ESCAPE in data:
        data = re.sub(rb"\xfc(.)", lambda escape: _UNESCAPED.get(escape[0], escape[1]), data)
    data = data.replace(_ESCAPE, b"").replace(QUOTED_ESCAPE, b"")
    return data.replace(_BACKSLASH, b"\\").replace(_QUOTE, quote)


def unmask_text(text: str, *, as_written: bool = False) -> str:
    """Like `unmask`, for text that was decoded with surrogateescape.

    If ``as_written`` is True, the escapes are kept.
    """
    if text.isascii():
        return text
    data = text.encode(errors="surrogateescape")
    if as_written:
        data = data.translate(bytes.maketrans(b"\xf8\xf9\xfa\xfb\xfc\xfd", b",;|\\\\\\"))
    return unmask(data).decode(errors="surrogateescape")
