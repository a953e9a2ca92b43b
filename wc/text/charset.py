"""Validate the names of encodings, and guess a file's encoding for use in error messages."""

from __future__ import annotations

import codecs
from functools import cache
from importlib import import_module
from typing import NamedTuple

#: The encodings to guess from. Earlier entries win ties.
WIDE = ("utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")
NARROW = (
    "cp1252", "cp1250", "cp1251", "koi8-r", "cp932", "euc_jp",
    "gb18030", "big5", "cp949", "cp1253", "cp1255",
)  # fmt: skip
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


def looks_like_utf8(content: bytes) -> bool:
    """Return True if ``content`` has non-ASCII characters and nearly all are valid UTF-8."""
    text, _ = codecs.utf_8_decode(content, "replace", False)
    non_ascii = len(text) - len(text.encode("ascii", "ignore"))
    invalid = text.count("\ufffd") - content.count("\ufffd".encode())
    return non_ascii > 10 * invalid


class _Guess(NamedTuple):
    """A possible encoding, with charset_normalizer's scores. Better guesses sort first."""

    chaos: float
    incoherence: float
    rank: int
    name: str


def likely_encoding(content: bytes) -> str:
    """Return the name of the most likely encoding, or an empty string if none fits."""
    # Almost any data decodes as UTF-16, so require the zero bytes from its spaces and newlines.
    names = WIDE if b"\0" in content else NARROW
    spellings = [name.replace("-", "_") for name in names]  # as charset_normalizer writes them

    try:  # import lazily, because this import takes longer than planning a small job
        matches = import_module("charset_normalizer").from_bytes(content, cp_isolation=spellings)
    except ImportError:  # it is optional on Dask and Spark workers
        return ""

    guesses = []
    for match in matches:
        for rank, spelling in enumerate(spellings):
            if spelling in match.could_be_from_charset:
                chaos = round(match.chaos, 1)  # so that coherence decides between similar scores
                guesses.append(
                    _Guess(chaos=chaos, incoherence=-match.coherence, rank=rank, name=names[rank])
                )

    if not guesses:
        return ""
    best_guess = min(guesses)
    return best_guess.name


def is_wide(content: bytes) -> bool:
    """Return True if ``content`` looks like UTF-16 or UTF-32 without a byte order mark.

    This only works for writing systems with code points below U+2000. In such text, the high byte
    of a code unit usually looks like a control character, whereas the low byte rarely does.
    """
    if 0 not in content:
        return False

    in_even_bytes = _control_fraction(content[0::2])
    in_odd_bytes = _control_fraction(content[1::2])
    in_low_bytes, in_high_bytes = sorted([in_even_bytes, in_odd_bytes])  # in either byte order
    return in_high_bytes > 0.9 and in_low_bytes < 0.6


def _control_fraction(data: bytes) -> float:
    """Return the fraction of bytes that are control characters (below 0x20)."""
    other_bytes = data.translate(None, delete=bytes(range(0x20)))
    return 1 - len(other_bytes) / max(1, len(data))
