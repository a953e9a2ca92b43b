"""The pure Python tally, which is always available."""

import heapq
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice, repeat, starmap
from operator import add

from wc.counts import delta
from wc.protocol.word_groups import Group, grouped, tsv_rows


class Tally:
    """See wc.counts.tally.Tally."""

    def __init__(self, _parts: int = 1, /) -> None:
        self._counts: dict[bytes, int] = {}
        self.total = 0

    def __len__(self) -> int:
        return len(self._counts)

    def add(self, *packed: bytes) -> None:
        totals = self._counts
        # Unpack every delta first, so that an invalid one leaves the tally unchanged.
        unpacked = [delta.unpack_encoded(packed_delta) for packed_delta in packed]
        for words, counts in unpacked:
            # This is `totals[word] = totals.get(word, 0) + count`, with the loop running in C.
            old_counts = map(totals.get, words, repeat(0))
            new_counts = map(add, counts, old_counts)
            totals.update(zip(words, new_counts, strict=True))
            self.total += sum(counts)

    def prepare(self, *packed: bytes) -> Callable[[], None]:
        return partial(self.add, *packed)

    def subtract(self, packed: bytes) -> None:
        words, counts = delta.unpack_encoded(packed)
        totals = self._counts
        for word, number in zip(words, counts, strict=True):
            if totals.get(word, 0) < number:
                raise ValueError(
                    f"Cannot subtract {number} from the count for {word.decode()[:80]!r}, "
                    f"which is only {totals.get(word, 0)}."
                )

        for word, number in zip(words, counts, strict=True):
            if totals[word] == number:
                del totals[word]
            else:
                totals[word] -= number
        self.total -= sum(counts)

    def top(self, k: int) -> list[tuple[str, int]]:
        return [(word.decode(), number) for number, word in self._ranking(k)]

    def groups(self, k: int) -> Iterator[Group]:
        return grouped((word.decode(), number) for number, word in self._ranking(k))

    def tsv(self, k: int) -> Iterator[bytes]:
        return (tsv_rows(*group).encode() for group in self.groups(k))

    def resp(self, k: int, size: int) -> Iterator[tuple[int, bytes]]:
        pairs = starmap(resp_pair, self._ranking(k))
        return _joined_batches(pairs, size)

    def _ranking(self, k: int) -> list[tuple[int, bytes]]:
        if k < 0:
            raise ValueError(f"The number of top words cannot be negative, got {k}.")
        pairs = ((number, word) for word, number in self._counts.items())
        return heapq.nlargest(k, pairs) if k else sorted(pairs, reverse=True)

    def first(self, k: int) -> "Tally":
        tally = Tally()
        tally._counts = {word: number for number, word in self._ranking(k)}
        tally.total = sum(tally._counts.values())
        return tally

    def items(self) -> Iterator[tuple[str, int]]:
        return zip(map(bytes.decode, self._counts), self._counts.values(), strict=True)

    def get(self, word: str) -> int:
        return self._counts.get(word.encode(), 0)

    def pack(self) -> bytes:
        return delta.pack_encoded(list(self._counts), list(self._counts.values()))


def _joined_batches(pairs: Iterator[bytes], size: int) -> Iterator[tuple[int, bytes]]:
    while batch := list(islice(pairs, size)):
        yield len(batch), b"".join(batch)


def resp_pair(times: int, word: bytes) -> bytes:
    """Encode a count and a word as two of the Redis protocol's bulk strings."""
    return b"$%d\r\n%d\r\n$%d\r\n%b\r\n" % (len(str(times)), times, len(word), word)
