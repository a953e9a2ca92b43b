"""Validate the names of encodings, and tell which of them allow a file to be divided."""

from __future__ import annotations

import codecs
from functools import cache

#: The encodings in which every character, even a newline, takes several bytes.
WIDE = ("utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
#: Without a byte order mark, UTF-16 and UTF-32 are little-endian, as on Windows.
_ALIASES = {"utf-8": "", "utf-8-sig": "", "utf-16": "utf-16-le", "utf-32": "utf-32-le"}
#: Python lists these as text encodings, but they are not meant for files.
_NOT_FOR_FILES = ("charmap", "idna", "punycode", "raw-unicode-escape", "unicode-escape", "utf-7")


def codec_name(encoding: str) -> str:
    """Return the standard name for a value of --encoding, or "" for UTF-8.

    Raises ValueError if it is not a text encoding.
    """
    try:
        name = codecs.lookup(encoding or "utf-8").name
        "a".encode(name)  # fails for codecs such as base64
    except (LookupError, ValueError):
        name = None
    if name is None or name in _NOT_FOR_FILES:
        raise ValueError(
            "--encoding must be a text encoding such as cp1252, latin-1, shift_jis or utf-16-le, "
            f"got {encoding!r}."
        )
    return _ALIASES.get(name, name)


@cache
def extends_ascii(codec: str) -> bool:
    """Return True if an encoding has one byte per character and agrees with ASCII, like cp1252."""
    new_decoder = codecs.getincrementaldecoder(codec)
    characters = [new_decoder("replace").decode(bytes([byte])) for byte in range(256)]
    if characters[:128] != [chr(code) for code in range(128)]:
        return False

    # The first byte of a longer character decodes to "", which also counts as ASCII.
    return not any(character.isascii() for character in characters[128:])
