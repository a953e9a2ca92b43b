"""Look up individual words in deltas without unpacking them.

A delta's words are sorted by an evenly distributed hash, so they can be found by interpolation
search. A word's byte offset is simply the sum of the preceding word lengths.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from wc.counts import delta

#: Fall back to binary search after this many interpolation steps, because crafted words can have
#: unevenly distributed hashes.
GUESSES = 20
#: The number of possible hash values.
HASHES = 1 << 32

#: Returns the bytes [start, end) of a delta.
Read = Callable[[int, int], bytes]


class _Key(NamedTuple):
    """A word's sort key in a delta."""

    hash: int
    word: bytes


class Lookup:
    """Running totals for a fixed set of words."""

    def __init__(self, words: Iterable[str]) -> None:
        self._counts = {word.encode(): 0 for word in words}
        self._ordered = sorted(_Key(delta.word_hash(word), word) for word in self._counts)

    def get(self, word: str) -> int:
        """Return the count for one of the words passed to the constructor."""
        return self._counts[word.encode()]

    def add(self, *packed: bytes) -> None:
        """Add one or more deltas. Raises DeltaError if any is invalid."""
        for packed_delta in packed:
            self._change(_whole(packed_delta), 1)

    def prepare(self, *packed: bytes) -> Callable[[], None]:
        """Return a function that adds the deltas, as wc.counts.tally.Tally.prepare does."""
        return lambda: self.add(*packed)

    def add_parts(self, size: int, read: Read) -> None:
        """Add a delta of `size` bytes, reading only the parts that are needed.

        The checksum is not verified. If DeltaError is raised, the totals are left unchanged.
        """
        head = delta.header(read(0, delta.HEADER_BYTES), size)
        self._change(_Words(head, read), 1)

    def subtract(self, packed: bytes) -> None:
        """Subtract a delta's counts from the totals. Raises DeltaError if the delta is invalid."""
        self._change(_whole(packed), -1)

    def _change(self, words: _Words, sign: int) -> None:
        """Add a delta's counts to the totals, or subtract them if ``sign`` is -1."""
        # Our words are in the same order as the delta's, so each search resumes from the last one.
        index = 0
        previous_hash = 0
        counts = {}
        for key in self._ordered:
            index = words.find(key, index, previous_hash)
            previous_hash = key.hash
            if index < words.number and words.at(index) == key:
                counts[key.word] = words.count(index)

        # Change the totals last, so that an error while reading leaves them as they were.
        for word, count in counts.items():
            self._counts[word] += sign * count


def _whole(packed: bytes) -> _Words:
    return _Words(delta.verified(packed), lambda start, end: packed[start:end])


class _Words:
    """A cursor that provides random access to the words in a delta."""

    def __init__(self, head: delta.Header, read: Read) -> None:
        self.number = head.words
        self._read = read
        self._count_width = head.count_width
        self._lengths = delta.numbers(read(head.lengths_start, head.words_start), head.length_width)
        # The cursor, which is the index of a word and the byte offset at which it starts.
        self._index = 0
        self._start = head.words_start

    def at(self, index: int) -> _Key:
        """Move the cursor to the word at `index`, and return that word and its hash."""
        if index < self._index:
            self._start -= sum(self._lengths[index : self._index])
        else:
            self._start += sum(self._lengths[self._index : index])
        self._index = index

        word = self._read(self._start, self._start + self._lengths[index])
        return _Key(delta.word_hash(word), word)

    def count(self, index: int) -> int:
        """Return the count of the word at `index`."""
        start = delta.HEADER_BYTES + index * self._count_width
        return int.from_bytes(self._read(start, start + self._count_width), "little")

    def find(self, target: _Key, low: int, low_hash: int) -> int:
        """Return the index where ``target`` belongs in the sorted words, like `bisect_left`.

        This is an interpolation search from index ``low``. ``low_hash`` is a lower bound for the
        hashes from that index on.
        """
        high = self.number
        high_hash = HASHES
        guesses_left = GUESSES

        while low < high:
            if guesses_left:
                # Guess the position from where the target's hash lies between the two bounds.
                guesses_left -= 1
                hash_range = high_hash - low_hash + 1
                middle = low + (high - low) * (target.hash - low_hash) // hash_range
            else:
                middle = (low + high) // 2

            candidate = self.at(middle)
            if candidate < target:
                low = middle + 1
                low_hash = candidate.hash
            else:
                high = middle
                high_hash = candidate.hash
        return low
