"""Encode and decode deltas, which hold the packed, immutable word counts for one split.

A delta depends only on the split's contents, and its encoding is canonical, so the same counts
produce the same bytes on every host. This lets replicas compare deltas by digest, even if a split
was counted twice. To enforce this, `unpack` rejects anything that `pack` would not have produced.

Words are sorted by the platform-independent `word_hash`, with ties broken by their bytes. The
hashes are evenly distributed, so the C code can sort without comparing words. The checksum is XXH3,
which is much faster than BLAKE2b. See docs/reference/formats.md for the exact layout.
"""

import struct
import sys
from array import array
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import accumulate, compress, count, islice, pairwise
from operator import eq, lt

import xxhash

MAGIC = b"FLD"
#: A new layout needs a new number, and version 2 must then stay readable, because existing archives
#: contain it. A job must never mix versions, or equal counts would have different checksums.
#: Version 1 was replaced before the first release, so nothing reads it.
VERSION = 2
DIGEST_START, BODY_START, HEADER_BYTES = 4, 20, 40  # the digest covers byte 20 onward

_FIELDS = struct.Struct("<QQBB2s")  # distinct words, tokens, count width, length width, zeros
_WIDTHS = (1, 2, 4, 8)
_MAX_WORD_BYTES = 2**32 - 1
_MAX_64 = 2**64 - 1
_TWO_NUMBERS = struct.Struct("<QQ")
_digest = xxhash.xxh3_128_digest
_HASHED_WHOLE = 15  # words up to this many bytes are hashed as one 128-bit integer
_K0, _K1 = 0x9E3779B97F4A7C15, 0xD1B54A32D192ED03
# array's type codes have platform-dependent sizes, so pick them by size.
_TYPECODES = {array(code).itemsize: code for code in "QLIHB"}


class DeltaError(ValueError):
    """A delta is truncated, corrupt or not canonical, or the counts cannot be encoded."""


@dataclass(frozen=True)
class Header:
    """A delta's header. The columns' widths are in bytes."""

    words: int  # the number of distinct words
    total: int  # the sum of their counts
    count_width: int
    length_width: int


def pack(counts: Mapping[str, int]) -> bytes:
    """Encode `counts` as a delta.

    Raises DeltaError if a count is outside 1..2^64-1, if the total or a word is too large for its
    field, or if a word cannot be encoded as UTF-8 because it contains a lone surrogate.
    """
    try:
        encoded = [word.encode() for word in counts]
    except UnicodeEncodeError as error:
        near = error.object[max(0, error.start - 20) : error.end + 20]
        raise DeltaError(f"Cannot encode a word as UTF-8 near {near!r}: {error.reason}") from None
    return pack_encoded(encoded, list(counts.values()))


def pack_encoded(words: list[bytes], counts: list[int]) -> bytes:
    """Pack words and their counts into a delta. The words must be distinct and valid UTF-8."""
    total = sum(counts)
    if (minimum := min(counts, default=1)) < 1:
        word = words[counts.index(minimum)].decode()
        raise DeltaError(f"The count for {word[:80]!r} must be at least 1, got {minimum}.")
    if total > _MAX_64:
        raise DeltaError(f"The total count, {total}, does not fit in 64 bits.")
    order = _order(words)
    ordered = [words[index] for index in order]
    lengths = list(map(len, ordered))
    if (longest := max(lengths, default=0)) > _MAX_WORD_BYTES:
        raise DeltaError(f"A word is {longest} bytes long, but the limit is {_MAX_WORD_BYTES}.")
    count_width = _width(max(counts, default=0))
    length_width = _width(longest)
    body = b"".join(
        (
            _FIELDS.pack(len(words), total, count_width, length_width, b"\0\0"),
            _column([counts[index] for index in order], count_width),
            _column(lengths, length_width),
            *ordered,
        )
    )
    return MAGIC + bytes((VERSION,)) + _digest(body) + body


def unpack(delta: bytes) -> dict[str, int]:
    """Decode a delta into a dict of counts, in stored order. Raises DeltaError if invalid."""
    words, counts = unpack_encoded(delta)
    return dict(zip(map(bytes.decode, words), counts, strict=True))


def unpack_encoded(delta: bytes) -> tuple[list[bytes], list[int]]:
    """Like `unpack`, but return parallel lists of UTF-8 encoded words and their counts."""
    head = verified(delta)
    lengths_start = HEADER_BYTES + head.words * head.count_width
    words_start = lengths_start + head.words * head.length_width
    counts = numbers(delta[HEADER_BYTES:lengths_start], head.count_width).tolist()
    lengths = numbers(delta[lengths_start:words_start], head.length_width).tolist()
    _require_canonical(head, counts, lengths)
    ends = list(accumulate(lengths, initial=words_start))
    if ends[-1] != len(delta):
        raise DeltaError(
            f"Expected {ends[-1] - words_start} bytes of word data starting at byte {words_start}, "
            f"but found {len(delta) - words_start}."
        )
    words = [delta[start:end] for start, end in pairwise(ends)]
    _require_utf8(words, words_start)
    _require_order(words)
    return words, counts


def header(delta: bytes, size: int | None = None) -> Header:
    """Parse and validate a delta's header without verifying the checksum.

    If ``delta`` is only a prefix, pass the full length as ``size``. Raises DeltaError if the header
    is invalid or inconsistent with that length.
    """
    size = len(delta) if size is None else size
    if len(delta) < HEADER_BYTES:
        raise DeltaError(f"A delta must be at least {HEADER_BYTES} bytes long, got {len(delta)}.")
    if delta[:3] != MAGIC:
        raise DeltaError(f"This is not a delta. It starts with {delta[:3]!r} instead of {MAGIC!r}.")
    if delta[3] != VERSION:
        raise DeltaError(
            f"These counts use format version {delta[3]}, but this release of faultline only "
            f"supports version {VERSION}. Run the job again from scratch."
        )
    words, total, count_width, length_width, zeros = _FIELDS.unpack_from(delta, BODY_START)
    if count_width not in _WIDTHS:
        raise DeltaError(f"The count width at byte 36 must be 1, 2, 4 or 8, got {count_width}.")
    if length_width not in _WIDTHS[:3]:
        raise DeltaError(f"The length width at byte 37 must be 1, 2 or 4, got {length_width}.")
    if zeros != b"\0\0":
        raise DeltaError(f"Header bytes 38 and 39 must be zero, got {zeros!r}.")
    needed = HEADER_BYTES + words * (count_width + length_width)
    if needed > size:
        raise DeltaError(f"The delta is truncated. Expected at least {needed} bytes, got {size}.")
    return Header(words, total, count_width, length_width)


def verified(delta: bytes) -> Header:
    """Return a delta's header. Raises DeltaError if it is invalid or the checksum is wrong."""
    head = header(delta)
    if _digest(memoryview(delta)[BODY_START:]) != checksum(delta):
        raise DeltaError(
            "The counts are corrupt (checksum mismatch) and must be fetched again or recomputed."
        )
    return head


def is_damaged(delta: bytes) -> bool:
    """Return True if a delta is corrupt.

    A delta with a different format version cannot be checked, so it is assumed to be intact.
    """
    if delta[:3] == MAGIC and delta[3:4] != bytes((VERSION,)):
        return False
    try:
        verified(delta)
    except DeltaError:
        return True
    return False


def checksum(delta: bytes) -> bytes:
    """Return a delta's stored 16-byte checksum without verifying it.

    Raises DeltaError if the delta is too short to contain a header.
    """
    if len(delta) < HEADER_BYTES:
        raise DeltaError(f"A delta must be at least {HEADER_BYTES} bytes long, got {len(delta)}.")
    return bytes(delta[DIGEST_START:BODY_START])


def word_hash(word: bytes) -> int:
    """Return the 32-bit hash that determines a word's sort order.

    The word must be UTF-8 encoded. The hash is not collision resistant.
    """
    return word_hashes((word,))[0]


def word_hashes(words: Iterable[bytes]) -> list[int]:
    """Return the `word_hash` of each word.

    The hash multiplies two integers and combines the two halves of the 128-bit product, as in Wang
    Yi's wyhash. Everything is inlined because this is the hot spot when there are many words to
    process.
    """
    from_bytes, two_numbers = int.from_bytes, _TWO_NUMBERS.unpack_from
    k0, k1, low_64 = _K0, _K1, _MAX_64
    hashes = []
    for word in words:
        length = len(word)
        if length <= _HASHED_WHOLE:
            key = from_bytes(word, "little") | (length + 1) << 120
            product = ((key & low_64) ^ k1) * (key >> 64 ^ k0)
            hashes.append((product ^ product >> 64) >> 32 & 0xFFFFFFFF)
            continue
        state = k1 ^ length
        for offset in range(0, length - 16 or 1, 16):
            low, high = two_numbers(word, offset)
            product = (low ^ k0 ^ state) * (high ^ k0)
            state = (product ^ product >> 64) & low_64
        low, high = two_numbers(word, length - 16)
        product = (low ^ k1 ^ state) * (high ^ k0)
        hashes.append((product ^ product >> 64 ^ state) >> 32 & 0xFFFFFFFF)
    return hashes


def _order(words: list[bytes]) -> list[int]:
    """Return the indexes that would sort the words into canonical order."""
    # Sorting bare hashes is faster than sorting (hash, word) pairs. Use floats because they compare
    # in one step, whereas ints over 30 bits compare digit by digit.
    keys = list(map(float, word_hashes(words)))
    order = sorted(range(len(words)), key=keys.__getitem__)
    ascending = [keys[index] for index in order]
    done = 0
    # Break ties in the rare case of a hash collision.
    for index in compress(count(), map(eq, ascending, islice(ascending, 1, None))):
        if index >= done:
            done = bisect_right(ascending, ascending[index])
            order[index:done] = sorted(order[index:done], key=words.__getitem__)
    return order


def _require_order(words: list[bytes]) -> None:
    hashes = word_hashes(words)
    if all(map(lt, hashes, hashes[1:])):
        return
    order = list(zip(hashes, words, strict=True))
    for index in range(1, len(order)):
        if order[index - 1] >= order[index]:
            word = words[index].decode()
            raise DeltaError(f"Word {index} ({word[:80]!r}) is duplicated or out of order.")


def _width(largest: int) -> int:
    return next(width for width in _WIDTHS if largest < 1 << 8 * width)


def _column(numbers: list[int], width: int) -> bytes:
    column = array(_TYPECODES[width], numbers)
    if sys.byteorder == "big":
        column.byteswap()
    return column.tobytes()


def numbers(column: bytes, width: int) -> "array[int]":
    """Decode a column of little-endian integers that are each `width` bytes wide."""
    result = array(_TYPECODES[width], column)
    if sys.byteorder == "big":
        result.byteswap()
    return result


def _require_canonical(head: Header, values: list[int], lengths: list[int]) -> None:
    if 0 in values:
        raise DeltaError(f"The count for word {values.index(0)} must be at least 1, got 0.")
    if sum(values) != head.total:
        raise DeltaError(f"The counts add up to {sum(values)}, but the header says {head.total}.")
    for name, used, numbers in (
        ("count", head.count_width, values),
        ("length", head.length_width, lengths),
    ):
        minimal = _width(max(numbers, default=0))
        if used != minimal:
            raise DeltaError(
                f"The delta is not canonical. Its {name} width should be {minimal}, got {used}."
            )


def _require_utf8(words: list[bytes], start: int) -> None:
    try:
        b" ".join(words).decode()  # the spaces stop a character from spanning two words
    except UnicodeDecodeError as error:
        near = error.object[max(0, error.start - 40) : error.end + 40]
        raise DeltaError(
            f"The word data starting at byte {start} is not valid UTF-8 near {near!r}: "
            f"{error.reason}"
        ) from None
