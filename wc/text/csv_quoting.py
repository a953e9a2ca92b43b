r"""Read CSV files whose quotes do not follow the standard, and notice such files.

With --quoting none, quotes are ordinary text. With --quoting backslash, \" is a quote and \\ is a
backslash. Either way, the quotes that are text are masked with bytes that never occur in UTF-8.
What remains is standard CSV of the same length, so the parser and the search for record boundaries
need no other rules. The values are unmasked afterwards.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cache

from wc.text.csv_header import Layout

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


def has_escaped_quote(data: bytes) -> bool:
    # Backslashes are rare, and searching for a single byte is 20 times as fast as for two.
    at = -1
    while (at := data.find(b"\\", at + 1)) >= 0:
        if data.startswith(b'"', at + 1):
            return True
    return False


def find_odd_quote(records: bytes, layout: Layout) -> tuple[int, str] | None:
    r"""Find the first field in some complete records that a standard CSV writer would not produce.

    Returns its offset and the --quoting that probably suits the file. The signs are text after a
    closing quote, \" in an unquoted field, and a quoted field that holds lines with tabs in a TSV
    file, which happens when two stray quotes pair up.
    """
    odd = _odd_field(layout).match(records) if b'"' in records else None
    if not (odd and odd[1]):
        return None
    return odd.start(1), "backslash" if b'\\"' in odd[1] else "none"


@cache
def _odd_field(layout: Layout) -> re.Pattern[bytes]:
    """Return a pattern that skips regular fields, and captures the next field."""
    ends = re.escape(layout.separator) + layout.newline
    padding = " *+" if layout.padded else ""
    text = '(?:[^"]|"")*?'
    rows = rf'(?!(?={text}{layout.newline}){text}[^"\s]\t)' if layout.separator == "\t" else ""
    inside = '[^"]*+(?:""[^"]*+)*+"'
    bare = rf'(?!")[^{ends}\\]*+(?>(?:\\(?!")[^{ends}\\]*+)*)'
    regular = rf'(?:"{rows}{inside} *+\r*|{bare})(?:{ends[:-1]}{padding}|{layout.newline})'
    return re.compile(rf'(?>(?:{regular})*)((?:"{inside})?[^{ends}]*+)'.encode())
