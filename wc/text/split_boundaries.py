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
    rb"[\x09-\x0d\x1c-\x20]"  # ASCII
    rb"|\xc2[\x85\xa0]"  # next line, and the no-break space
    rb"|\xe1\x9a\x80"  # the Ogham space mark
    rb"|\xe2(?:\x80[\x80-\x8a\xa8\xa9\xaf]|\x81\x9f)"  # typographic spaces and separators
    rb"|\xe3\x80\x80"  # the ideographic space
)
_SPACE_BYTES = 3  # the length of the longest whitespace character

# Matches one character or maximal ill-formed sequence (The Unicode Standard, table 3-7).
_UNIT = re.compile(
    # A character of two bytes, or its start.
    rb"[\xc2-\xdf][\x80-\xbf]?"
    # A character of three bytes, or its first two.
    rb"|(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]?"
    # A character of four bytes, or its first two or three.
    rb"|(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{0,2}"
    # Any other byte stands alone.
    rb"|[\x00-\xff]",
)
_UNIT_BYTES = 4


def find_boundary(read_at: ReadAt, size: int, offset: int) -> Iterator[int]:
    """Find the first word boundary at or after ``offset`` in a file of ``size`` bytes.

    The current position is yielded as the search advances, so the caller can start reading a long
    word before its end has been found. The last value yielded is the boundary.
    """
    if offset <= 0:
        yield 0
        return
    if offset >= size:
        yield size
        return

    # If the offset is in the middle of a character, move to the end of that character.
    context_start = max(0, offset - _UNIT_BYTES)
    context = read_at(context_start, offset + _UNIT_BYTES - context_start)
    index = _unit_boundary(context, offset - context_start)

    if _ends_in_space(context[:index]):
        yield context_start + index
    else:
        yield from _find_whitespace(read_at, size, context_start + index)


def _unit_boundary(data: bytes, index: int) -> int:
    """Round ``index`` up to the nearest boundary between UTF-8 characters.

    An invalid UTF-8 sequence is treated as one character. ``data`` must include the three bytes
    before ``index``, unless they would be before the start of the file.
    """
    # Go back to the byte that starts the character.
    earliest = max(0, index - _UNIT_BYTES + 1)
    start = index
    while start > earliest and _is_continuation(data[start]):
        start -= 1

    unit = _UNIT.match(data, start)
    if unit and start < index < unit.end():
        return unit.end()
    return index  # Either a character starts here, or this continuation byte stands alone.


def _is_continuation(byte: int) -> bool:
    return 0x80 <= byte <= 0xBF


def _ends_in_space(data: bytes) -> bool:
    return any(_SPACE.fullmatch(data[-length:]) for length in range(1, _SPACE_BYTES + 1))


def _find_whitespace(read_at: ReadAt, size: int, start: int) -> Iterator[int]:
    """Scan for whitespace from `start`, yielding the position reached after each block.

    The last value is the position of the first whitespace character, or `size` if there is none.
    """
    while start < size:
        block = read_at(start, BLOCK_BYTES)
        if space := _SPACE.search(block):
            yield start + space.start()
            return

        is_last_block = len(block) < _SPACE_BYTES or start + len(block) >= size
        if is_last_block:
            break

        overlap = _SPACE_BYTES - 1  # a whitespace character may span two blocks
        start += len(block) - overlap
        yield start
    yield size
