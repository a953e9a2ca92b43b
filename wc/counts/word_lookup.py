"""Look up individual words in deltas without unpacking them.

A delta's words are sorted by an evenly distributed hash, so they can be found by interpolation
search. A word's byte offset is simply the sum of the preceding word lengths.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from wc.counts import delta

#: Fall back to binary search after this many interpolation steps, because crafted words can have
#: unevenly distributed hashes.
GUESSES = 20
#: The number of possible hash values.
HASHES = 1 << 32

#: Returns the bytes [start, end) of a delta.
Read = Callable[[int, int], bytes]


class Lookup:
    """Running totals for a fixed set of words."""

    def __init__(self, words: Iterable[str]) -> None:
        self._counts = {word.encode(): 0 for word in words}
        self._ordered = sorted((delta.word_hash(word), word) for word in self._counts)

    def get(self, word: str) -> int:
        """Return the count for one of the words passed to the constructor."""
        return self._counts[word.encode()]

    def add(self, *packed: bytes) -> None:
        """Add one or more deltas. Raises DeltaError if any is invalid."""
        for packed_delta in packed:
            self._change(_whole(packed_delta), 1)

    def prepare(self, *packed: bytes) -> Callable[[], None]:
        """Return a function that adds the deltas, as wc.counts.kernel.Tally.prepare does."""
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
        index, before = 0, 0
        counts = []
        for target in self._ordered:
            index = words.find(target, index, before)
            before = target[0]
            if index < words.number and words.at(index) == target:
                counts.append((target[1], words.count(index)))
        for word, number in counts:
            self._counts[word] += sign * number


def _whole(packed: bytes) -> _Words:
    return _Words(delta.verified(packed), lambda start, end: packed[start:end])


class _Words:
    """A cursor that provides random access to the words in a delta."""

    def __init__(self, head: delta.Header, read: Read) -> None:
        self.number = head.words
        self._read, self._width = read, head.count_width
        lengths = delta.HEADER_BYTES + head.words * head.count_width
        self._index, self._start = 0, lengths + head.words * head.length_width
        self._lengths = delta.numbers(read(lengths, self._start), head.length_width)

    def at(self, index: int) -> tuple[int, bytes]:
        """Return the hash and the bytes of the word at `index`."""
        if index < self._index:
            self._start -= sum(self._lengths[index : self._index])
        else:
            self._start += sum(self._lengths[self._index : index])
        self._index = index
        word = self._read(self._start, self._start + self._lengths[index])
        return delta.word_hash(word), word

    def count(self, index: int) -> int:
        """Return the count of the word at `index`."""
        start = delta.HEADER_BYTES + index * self._width
        return int.from_bytes(self._read(start, start + self._width), "little")

    def find(self, target: tuple[int, bytes], low: int, before: int) -> int:
        """Return the index where ``target`` belongs in the sorted words, like `bisect_left`.

        ``target`` is a (hash, word) pair. The search starts at index ``low``, and ``before`` is the
        hash of the word at ``low - 1``.
        """
        high, behind, guesses = self.number, HASHES, GUESSES
        while low < high:
            middle = low + (high - low) // 2
            if guesses:
                guesses -= 1
                middle = low + (target[0] - before) * (high - low) // (behind - before + 1)
            candidate = self.at(middle)
            if candidate < target:
                low, before = middle + 1, candidate[0]
            else:
                high, behind = middle, candidate[0]
        return low
