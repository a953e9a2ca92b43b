r"""Write and read the lines of a job's output.

A line is a key and a value as tab-separated fields, with one field for each item of a tuple. Fields
are escaped as in PostgreSQL's COPY format, so that they can be read back exactly: \\, \t, \n and
\r, and \xHH for null bytes, byte order marks and bytes that are not valid UTF-8.
"""

from __future__ import annotations

import re
from itertools import chain
from typing import Any

from wc.mapreduce.ordered_encoding import Value

ESCAPES = {"\\": r"\\", "\t": r"\t", "\n": r"\n", "\r": r"\r"}
_CHARACTERS = {escape.encode(): character.encode() for character, escape in ESCAPES.items()}
#: The characters to escape. Python reads invalid bytes as the surrogates DC80 to DCFF.
_SPECIAL = re.compile("[\\\\\t\n\r\0\ufeff\udc80-\udcff]")
_ESCAPE = re.compile(rb"\\(?:x([0-9a-f]{2})|.?)")


def line(key: Value, value: Any) -> bytes:
    """Format a line of output. Raises UnicodeEncodeError if a string is not valid Unicode."""
    # The first two cases are only shortcuts for the most common types.
    texts: tuple[str, ...]
    if type(key) is str and type(value) is int:
        if key.isalnum():
            return f"{key}\t{value}\n".encode()
        texts = (key, str(value))
    elif type(key) is str and type(value) is tuple and set(map(type, value)) == {str}:
        texts = (key, *value)
    else:
        texts = fields(key) + fields(value)

    # Escaping each field is slow, so first check whether the row as a whole needs it.
    row = "\t".join(texts)
    has_special_ascii = "\\" in row or "\n" in row or "\r" in row or "\0" in row
    has_tab_in_field = row.count("\t") >= len(texts)
    if has_special_ascii or has_tab_in_field or not row.isascii():
        row = "\t".join([_SPECIAL.sub(_escape, text) for text in texts])
    return f"{row}\n".encode()


def raw_line(key: Value, value: Value) -> bytes:
    """Format a line for an app with `escape = False`.

    Raises ValueError if the line could not be read back, because it would contain a newline, or
    because a tab in the key would look like the start of the value.
    """
    key_fields = fields(key)
    value_fields = fields(value)
    row = "\t".join(key_fields + value_fields)
    if "\n" in row or (value_fields and "\t" in "".join(key_fields)):
        raise ValueError(
            "With `escape = False`, the output cannot contain a newline, or a key with a tab. "
            "Remove the character or that setting."
        )
    return row.encode("utf-8", "surrogateescape") + b"\n"


def fields(value: Value) -> tuple[str, ...]:
    """Flatten a key or value into unescaped fields. An empty tuple produces no fields."""
    if isinstance(value, str):
        return (value,)
    if isinstance(value, tuple):
        return tuple(chain.from_iterable(map(fields, value))) if value else ()
    if isinstance(value, bytes):
        return (value.decode("utf-8", "surrogateescape"),)
    return (str(value),)


def repeats_key(key: Value, value: Value) -> bool:
    """Return True if a value starts with the fields of its key."""
    key_fields = fields(key)
    if not key_fields:
        return False

    # The final tabs prevent a match with only the beginning of a field.
    key_text = "\t".join(key_fields) + "\t"
    value_text = "".join(f"{text}\t" for text in fields(value))
    return value_text.startswith(key_text)


def parse(text: str) -> tuple[str, ...]:
    """Split a line of output into unescaped fields. Raises ValueError for an unknown escape."""
    if "\\" not in text:
        return tuple(text.split("\t"))
    return tuple(
        _ESCAPE.sub(_unescape, field).decode("utf-8", "surrogateescape")
        for field in text.encode().split(b"\t")
    )


def _escape(match: re.Match[str]) -> str:
    character = match.group()
    if character in ESCAPES:
        return ESCAPES[character]
    return "".join(rf"\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))


def _unescape(match: re.Match[bytes]) -> bytes:
    if hex_digits := match.group(1):
        return bytes([int(hex_digits, 16)])

    escape = match.group()
    if escape not in _CHARACTERS:
        raise ValueError(f"{escape.decode(errors='replace')} is not a valid escape sequence.")
    return _CHARACTERS[escape]
