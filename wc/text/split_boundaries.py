"""Align splits with word boundaries, so that each word belongs to the split in which it starts.

A split is a byte range [offset, offset + length) chosen without reading the file, so it may start
in the middle of a word or character. Let B(x) be the first position at or after x that is not
inside either. The split then covers [B(offset), B(offset + length)). Since B is non-decreasing,
B(0) = 0 and B(size) = size, these regions cover the file with no gaps or overlaps. No word spans
two regions, even if the file is not valid UTF-8.

Like Python's decoder, we divide bytes into *units*, each of which is a character or a maximal
ill-formed sequence (one U+FFFD). Any byte other than a continuation byte (80-BF) starts a unit.
This has two consequences. First, the unit containing a byte starts at most three bytes earlier.
Second, whitespace can be found without decoding, because its byte sequences mean the same thing
wherever they occur.
"""

import re
from collections.abc import Callable, Iterator

ReadAt = Callable[[int, int], bytes]
"""A function that reads n bytes at an offset, returning fewer only at the end of the file."""

BLOCK_BYTES = 64 * 1024

# The UTF-8 encodings of str.split()'s whitespace. A test checks this against every code point.
_SPACE = re.compile(
    rb"[\x09-\x0d\x1c-\x20]"
    rb"|\xc2[\x85\xa0]"
    rb"|\xe1\x9a\x80"
    rb"|\xe2(?:\x80[\x80-\x8a\xa8\xa9\xaf]|\x81\x9f)"
    rb"|\xe3\x80\x80"
)
_SPACE_BYTES = 3  # the length of the longest whitespace character

# Matches one character or maximal ill-formed sequence (The Unicode Standard, table 3-7).
_UNIT = re.compile(
    rb"[\xc2-\xdf][\x80-\xbf]?"
    rb"|(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]?"
    rb"|(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{0,2}"
    rb"|[\x00-\xff]",
)
_UNIT_BYTES = 4


def find_boundary(read_at: ReadAt, size: int, x: int) -> Iterator[int]:
    """Find the first word boundary at or after byte `x` in a file of `size` bytes.

    The current position is yielded as the search advances, so the caller can start reading a long
    word before its end has been found. The last value yielded is the boundary.
    """
    if x <= 0 or x >= size:
        yield 0 if x <= 0 else size
        return
    base = max(0, x - _UNIT_BYTES)
    around = read_at(base, x + _UNIT_BYTES - base)
    cut = base + _unit_boundary(around, x - base)
    if _ends_in_space(around[: cut - base]):
        yield cut
    else:
        yield from _find_whitespace(read_at, size, cut)


def _unit_boundary(data: bytes, x: int) -> int:
    """Return the first character boundary at or after offset `x`.

    `x` must be at most 4. An invalid UTF-8 sequence is treated as one character.
    """
    for lead in range(x, max(x - _UNIT_BYTES, -1), -1):
        if not 0x80 <= data[lead] <= 0xBF:
            unit = _UNIT.match(data, lead)
            # If the unit ends before x, each remaining continuation byte is a separate unit.
            return max(x, unit.end()) if unit and lead < x else x
    return x


def _ends_in_space(data: bytes) -> bool:
    return any(_SPACE.fullmatch(data[-n:]) for n in range(1, _SPACE_BYTES + 1))


def _find_whitespace(read_at: ReadAt, size: int, start: int) -> Iterator[int]:
    """Scan for whitespace from `start`, yielding the position reached after each block.

    The last value is the position of the first whitespace character, or `size` if there is none.
    """
    while start < size:
        block = read_at(start, BLOCK_BYTES)
        space = _SPACE.search(block)
        if space:
            yield start + space.start()
            return
        if len(block) < _SPACE_BYTES or start + len(block) >= size:
            break
        start += len(block) - (_SPACE_BYTES - 1)  # a character may span two blocks
        yield start
    yield size
