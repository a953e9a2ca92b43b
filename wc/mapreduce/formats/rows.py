r"""Write and read the lines of a job's output.

A line is a key and a value as tab-separated fields, with one field for each item of a tuple. Fields
are escaped as in PostgreSQL's COPY format, so that they can be read back exactly: \\, \t, \n and
\r, and \xHH for null bytes, byte order marks and bytes that are not valid UTF-8.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import chain
from typing import Any

ESCAPES = {"\\": r"\\", "\t": r"\t", "\n": r"\n", "\r": r"\r"}
_CHARACTERS = {escape.encode(): character.encode() for character, escape in ESCAPES.items()}
_SPECIAL = re.compile("[\\\\\t\n\r\0\ufeff\udc80-\udcff]")
_ESCAPE = re.compile(rb"\\(?:x([0-9a-f]{2})|.?)")


def line(key: Any, value: Any) -> bytes:
    """Format a line of output. Raises UnicodeEncodeError if a string is not valid Unicode."""
    texts: tuple[str, ...]
    if type(key) is str and type(value) is int:  # Use fast paths for the most common types.
        if key.isalnum():
            return f"{key}\t{value}\n".encode()
        texts = (key, str(value))
    elif type(key) is str and type(value) is tuple and set(map(type, value)) == {str}:
        texts = (key, *value)
    else:
        texts = fields(key) + fields(value)
    row = "\t".join(texts)
    is_simple = "\\" not in row and "\n" not in row and "\r" not in row and "\0" not in row
    if not (is_simple and row.isascii() and row.count("\t") < len(texts)):
        row = "\t".join([_SPECIAL.sub(_escape, text) for text in texts])
    return f"{row}\n".encode()


def raw_line(key: Any, value: Any, warn: Callable[[str], object] = lambda _: None) -> bytes:
    """Format a line for an app with `escape = False`.

    Only newlines are escaped, and tabs in a key that is followed by a value. This cannot be
    reversed, so ``warn`` is told about it.
    """
    keys, values = fields(key), fields(value)
    row = "\t".join(keys + values)
    if "\n" in row or (values and "\t" in "".join(keys)):
        warn(
            r"The output has a newline or a key with a tab, which was written as \n or \t. With "
            "`escape = False`, it cannot be read back. Remove the character or that setting."
        )
        keys = tuple(text.replace("\t", r"\t") for text in keys) if values else keys
        row = "\t".join(keys + values).replace("\n", r"\n")
    return row.encode("utf-8", "surrogateescape") + b"\n"


def fields(value: Any) -> tuple[str, ...]:
    """Flatten a key or value into unescaped fields. An empty tuple produces no fields."""
    if isinstance(value, str):
        return (value,)
    if isinstance(value, tuple):
        return tuple(chain.from_iterable(map(fields, value))) if value else ()
    return (value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else str(value),)


def repeats_key(key: Any, value: Any) -> bool:
    """Return True if a value starts with the fields of its key."""
    start = "".join(f"{text}\t" for text in fields(key))
    return bool(start) and "\t".join((*fields(value), "")).startswith(start)


def parse(text: str) -> tuple[str, ...]:
    """Split a line of output into unescaped fields. Raises ValueError for an unknown escape."""
    if "\\" not in text:
        return tuple(text.split("\t"))
    return tuple(
        _ESCAPE.sub(_unescape, field).decode("utf-8", "surrogateescape")
        for field in text.encode().split(b"\t")
    )


def _escape(match: re.Match[str]) -> str:
    if match[0] in ESCAPES:
        return ESCAPES[match[0]]
    return "".join(rf"\x{byte:02x}" for byte in match[0].encode("utf-8", "surrogateescape"))


def _unescape(match: re.Match[bytes]) -> bytes:
    if match[1]:
        return bytes([int(match[1], 16)])
    if match[0] not in _CHARACTERS:
        raise ValueError(f"{match[0].decode(errors='replace')} is not a valid escape sequence.")
    return _CHARACTERS[match[0]]
