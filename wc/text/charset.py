"""Guess the encoding of non-UTF-8 text so that error messages can suggest a conversion."""

from __future__ import annotations

from importlib import import_module

#: Maps Python codec names to `iconv` names. Earlier entries win ties.
WIDE = {
    "utf_16_le": "UTF-16LE",
    "utf_16_be": "UTF-16BE",
    "utf_32_le": "UTF-32LE",
    "utf_32_be": "UTF-32BE",
}
NARROW = {
    "cp1252": "CP1252",
    "cp1250": "CP1250",
    "cp1251": "CP1251",
    "koi8_r": "KOI8-R",
    "cp932": "CP932",
    "euc_jp": "EUC-JP",
    "gb18030": "GB18030",
    "big5": "BIG5",
    "cp949": "CP949",
    "cp1253": "CP1253",
    "cp1255": "CP1255",
}


def likely_encoding(content: bytes) -> str:
    """Return the `iconv` name of the most likely encoding, or an empty string if none fits."""
    # Almost any data decodes as UTF-16, so require the zero bytes from its spaces and newlines.
    names = WIDE if 0 in content else NARROW
    order = [*names]
    # Import lazily, because this import takes longer than planning a small job.
    matches = import_module("charset_normalizer").from_bytes(content, cp_isolation=order)
    likely = [
        (round(match.chaos, 1), -match.coherence, order.index(name))
        for match in matches
        for name in match.could_be_from_charset
        if name in names
    ]
    return names[order[min(likely)[2]]] if likely else ""


def is_wide(content: bytes) -> bool:
    """Return True if ``content`` looks like UTF-16 or UTF-32 without a byte order mark.

    This only works for writing systems with code points below U+2000. In such text, the high byte
    of a code unit usually looks like a control character, whereas the low byte rarely does.
    """
    if 0 not in content:
        return False
    even, odd = (_controls(content[first::2]) for first in (0, 1))
    return max(even, odd) > 0.9 and min(even, odd) < 0.6


def _controls(data: bytes) -> float:
    """Return the fraction of bytes that are control characters (below 0x20)."""
    return 1 - len(data.translate(None, bytes(range(32)))) / max(1, len(data))
