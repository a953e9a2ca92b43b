"""JSON with a checksum, because a flipped bit often leaves text that is still valid JSON.

The checksum is the CRC-32 of the text, written in front of it as 32 spaces (0) and tabs (1). JSON
parsers skip whitespace, so tools such as jq read these files as they are. A whole file has one
checksum, and a log has one on each line.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from faultline_common.files import atomic_file, json_lines

CHECKSUM_BYTES = 32
_AS_WHITESPACE = bytes.maketrans(b"01", b" \t")


class ChecksumError(ValueError):
    """Text does not match its checksum."""


def add_checksum(text: bytes) -> bytes:
    return _checksum(text) + text


def _checksum(text: bytes) -> bytes:
    return f"{zlib.crc32(text):032b}".encode().translate(_AS_WHITESPACE)


def verified(stored: bytes) -> bytes:
    """Return the text without its checksum. Raises ChecksumError if it is damaged."""
    text = stored[CHECKSUM_BYTES:]
    if not text or stored[:CHECKSUM_BYTES] != _checksum(text):
        raise ChecksumError("The checksum does not match.")
    return text


def encode(value: Any) -> bytes:
    return add_checksum(json.dumps(value).encode())


def decode(stored: bytes) -> Any:
    """Parse the output of `encode`. Raises ValueError if it is damaged."""
    return json.loads(verified(stored))


# The rest is for files that their readers can do without, which are not synced to disk.


def write(path: Path, value: Any) -> None:
    """Replace a file atomically. Raises OSError on failure."""
    atomic_file.write(path, encode(value), durable=False)


def read(path: Path, default: Any) -> Any:
    """Return the value in a file, or ``default`` if the file is missing, unreadable or damaged."""
    try:
        return decode(path.read_bytes())
    except (OSError, ValueError):
        return default


def append(path: Path, rows: Iterable[Any]) -> None:
    """Append rows to a log. Raises OSError on failure."""
    json_lines.append(path, rows, durable=False, encode=encode)


def read_rows(path: Path, *, last_bytes: int | None = None) -> Iterator[Any]:
    """Yield the intact rows of a log, or only those in its ``last_bytes``."""
    return json_lines.read(path, last_bytes=last_bytes, decode=_decode_line)


def _decode_line(line: bytes) -> Any:
    return decode(line.removesuffix(b"\n"))
