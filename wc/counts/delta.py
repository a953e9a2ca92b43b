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
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import accumulate, compress, islice, pairwise
from operator import eq, lt

import xxhash

MAGIC = b"FLD"
#: A new layout needs a new number, and a migration for the deltas in Redis, archives and backups. A
#: job must never mix layouts, or equal counts would have different checksums.
VERSION = 2
DIGEST_START = 4
BODY_START = 20  # the digest covers everything from here on
HEADER_BYTES = 40

_FIELDS = struct.Struct("<QQBB2s")  # distinct words, tokens, count width, length width, zeros
_WIDTHS = (1, 2, 4, 8)
_MAX_WORD_BYTES = 2**32 - 1
_MAX_32 = 2**32 - 1
_MAX_64 = 2**64 - 1
_TWO_NUMBERS = struct.Struct("<QQ")
_from_bytes = int.from_bytes
_digest = xxhash.xxh3_128_digest
_HASHED_WHOLE = 15  # words up to this many bytes are hashed as one 128-bit integer
_K0 = 0x9E3779B97F4A7C15
_K1 = 0xD1B54A32D192ED03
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

    @property
    def lengths_start(self) -> int:
        """The byte offset of the words' lengths, which follow their counts."""
        return HEADER_BYTES + self.words * self.count_width

    @property
    def words_start(self) -> int:
        """The byte offset of the words themselves, which follow their lengths."""
        return self.lengths_start + self.words * self.length_width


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
    _require_valid_counts(words, counts, total)

    order = _order(words)
    sorted_words = [words[index] for index in order]
    sorted_counts = [counts[index] for index in order]
    lengths = list(map(len, sorted_words))
    longest = max(lengths, default=0)
    if longest > _MAX_WORD_BYTES:
        raise DeltaError(f"A word is {longest} bytes long, but the limit is {_MAX_WORD_BYTES}.")

    count_width = _width(max(counts, default=0))
    length_width = _width(longest)
    fields = _FIELDS.pack(len(words), total, count_width, length_width, b"\0\0")
    count_column = _column(sorted_counts, count_width)
    length_column = _column(lengths, length_width)

    body = b"".join((fields, count_column, length_column, *sorted_words))
    return MAGIC + bytes((VERSION,)) + _digest(body) + body


def _require_valid_counts(words: list[bytes], counts: list[int], total: int) -> None:
    minimum = min(counts, default=1)
    if minimum < 1:
        word = words[counts.index(minimum)].decode()
        raise DeltaError(f"The count for {word[:80]!r} must be at least 1, got {minimum}.")
    if total > _MAX_64:
        raise DeltaError(f"The total count, {total}, does not fit in 64 bits.")


def unpack(delta: bytes) -> dict[str, int]:
    """Decode a delta into a dict of counts, in stored order. Raises DeltaError if invalid."""
    words, counts = unpack_encoded(delta)
    return dict(zip(map(bytes.decode, words), counts, strict=True))


def unpack_encoded(delta: bytes) -> tuple[list[bytes], list[int]]:
    """Like `unpack`, but return parallel lists of UTF-8 encoded words and their counts."""
    head = verified(delta)
    words_start = head.words_start
    counts = numbers(delta[HEADER_BYTES : head.lengths_start], head.count_width).tolist()
    lengths = numbers(delta[head.lengths_start : words_start], head.length_width).tolist()
    _require_canonical(head, counts, lengths)

    word_edges = list(accumulate(lengths, initial=words_start))
    if word_edges[-1] != len(delta):
        raise DeltaError(
            f"Expected {sum(lengths)} bytes of word data starting at byte {words_start}, "
            f"but found {len(delta) - words_start}."
        )

    words = [delta[start:end] for start, end in pairwise(word_edges)]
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

    head = Header(words, total, count_width, length_width)
    if head.words_start > size:
        raise DeltaError(
            f"The delta is truncated. Expected at least {head.words_start} bytes, got {size}."
        )
    return head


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
    Yi's wyhash. Short words are hashed inline, because this is a hot spot.
    """
    hashes = []
    for word in words:
        length = len(word)
        if length > _HASHED_WHOLE:
            hashes.append(_long_word_hash(word))
            continue

        # The word and its length make up one 128-bit integer, whose two halves are multiplied.
        key = _from_bytes(word, "little") | ((length + 1) << 120)
        product = ((key & _MAX_64) ^ _K1) * ((key >> 64) ^ _K0)
        folded = product ^ (product >> 64)
        hashes.append((folded >> 32) & _MAX_32)
    return hashes


def _long_word_hash(word: bytes) -> int:
    """Hash a word of 16 bytes or more, by mixing it into a state in blocks of 16 bytes."""
    state = _K1 ^ len(word)
    last_block = len(word) - 16  # this block may overlap the one before it

    # The loop always runs at least once, even if the first block is also the last.
    for offset in range(0, max(1, last_block), 16):
        low, high = _TWO_NUMBERS.unpack_from(word, offset)
        product = (low ^ _K0 ^ state) * (high ^ _K0)
        state = (product ^ (product >> 64)) & _MAX_64

    low, high = _TWO_NUMBERS.unpack_from(word, last_block)
    product = (low ^ _K1 ^ state) * (high ^ _K0)
    folded: int = product ^ (product >> 64) ^ state
    return (folded >> 32) & _MAX_32


def _order(words: list[bytes]) -> list[int]:
    """Return the indexes that would sort the words into canonical order."""
    # Sorting bare hashes is faster than sorting (hash, word) pairs. Use floats because they compare
    # in one step, whereas ints over 30 bits compare digit by digit.
    hashes = list(map(float, word_hashes(words)))
    order = sorted(range(len(words)), key=hashes.__getitem__)
    sorted_hashes = [hashes[index] for index in order]

    # In the rare case of a hash collision, sort the words with that hash by their bytes.
    for repeated_hash in _repeated(sorted_hashes):
        start = bisect_left(sorted_hashes, repeated_hash)
        end = bisect_right(sorted_hashes, repeated_hash)
        order[start:end] = sorted(order[start:end], key=words.__getitem__)
    return order


def _repeated(sorted_values: list[float]) -> set[float]:
    """Return the values that occur more than once in a sorted list, without looping in Python."""
    equals_next = map(eq, sorted_values, islice(sorted_values, 1, None))
    return set(compress(sorted_values, equals_next))


def _require_order(words: list[bytes]) -> None:
    hashes = word_hashes(words)
    are_hashes_ascending = all(map(lt, hashes, hashes[1:]))
    if are_hashes_ascending:
        return

    # Words with equal hashes are still in order if their bytes are ascending.
    keys = list(zip(hashes, words, strict=True))
    for index in range(1, len(keys)):
        if keys[index - 1] >= keys[index]:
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


def _require_canonical(head: Header, counts: list[int], lengths: list[int]) -> None:
    if 0 in counts:
        raise DeltaError(f"The count for word {counts.index(0)} must be at least 1, got 0.")
    if sum(counts) != head.total:
        raise DeltaError(f"The counts add up to {sum(counts)}, but the header says {head.total}.")
    _require_minimal_width("count", head.count_width, counts)
    _require_minimal_width("length", head.length_width, lengths)


def _require_minimal_width(name: str, width: int, column: list[int]) -> None:
    minimal = _width(max(column, default=0))
    if width != minimal:
        raise DeltaError(
            f"The delta is not canonical. Its {name} width should be {minimal}, got {width}."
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
