"""The pure Python counting kernel, which is always available.

For speed, it keeps words as bytes and relies on methods that loop in C, such as `bytes.split`,
`Counter.update` and `dict.update`.
"""

import heapq
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, islice, pairwise, repeat, starmap
from operator import add

from wc.counts import delta
from wc.counts.composed import changed_words
from wc.protocol.word_groups import Group, grouped, tsv_rows
from wc.text import tokenizers, utf8_stream
from wc.text.csv_header import COLUMN, Header
from wc.text.csv_records import Extracted
from wc.text.tokenizers import Whitespace
from wc.text.tweets_csv import ColumnReader, Part
from wc.text.utf8_stream import encoded_stream, valid_stream

KERNEL = "python"
valid_length = utf8_stream.valid_length


def extract(_data: bytes, _field: Header | str) -> Extracted:
    """Leave every record to the caller. See wc.counts.kernel.Kernel."""
    return b"", 0, (0, 0, 0, 0)


def count(
    pieces: Iterable[bytes],
    tokenizer_name: str,
    errors: str = "strict",
    column: str = COLUMN,
    part: Part | None = None,
) -> bytes:
    """See wc.counts.kernel.Kernel."""
    kind = tokenizers.tokenizer(tokenizer_name)
    if kind.is_csv:
        counts: Counter[bytes] = Counter()
        for values in ColumnReader(kind.rules, column, part).read(valid_stream(pieces, errors)):
            counts.update(b" ".join(values).split(b" ") if values else ())
    elif tokenizer_name.startswith("whitespace"):
        counts = _count_whitespace(pieces, errors)
    else:
        words = tokenizers.words(pieces, tokenizer_name, errors)
        return delta.pack(Counter(chain.from_iterable(words)))
    if kind.rules > 1:
        for word, replacements in changed_words(b" ".join(counts).decode(), tokenizer_name).items():
            number = counts.pop(word.encode())
            for replacement in replacements:
                counts[replacement.encode()] += number
    return delta.pack_encoded(list(counts), list(counts.values()))


def _count_whitespace(pieces: Iterable[bytes], errors: str) -> Counter[bytes]:
    """Count whitespace-separated words, using the same rules as `str.split()`.

    To avoid decoding a word every time it occurs, this first splits the bytes on ASCII whitespace.
    It then splits each distinct word on any remaining Unicode whitespace.
    """
    words = Whitespace[bytes]()
    counts: Counter[bytes] = Counter()
    for piece in encoded_stream(pieces, errors):
        counts.update(words.feed(piece))
    counts.update(words.finish())
    text = b"".join(counts).decode()
    if text.split() != [text]:
        # Every whitespace character except the space is unprintable. This test also catches a few
        # other words, but splitting them is harmless.
        distinct = b" ".join(counts).decode().split(" ")
        for word in [word for word in distinct if not word.isprintable()]:
            number = counts.pop(word.encode())
            for part in word.split():
                counts[part.encode()] += number
    return counts


def divide(packed: bytes, parts: int) -> list[bytes]:
    """See wc.counts.kernel.Kernel."""
    words, counts = delta.unpack_encoded(packed)
    numbers = [hashed * parts >> 32 for hashed in delta.word_hashes(words)]
    edges = [bisect_left(numbers, number) for number in range(parts + 1)]
    return [delta.pack_encoded(words[a:b], counts[a:b]) for a, b in pairwise(edges)]


class Tally:
    """See wc.counts.kernel.Tally."""

    def __init__(self, _parts: int = 1, /) -> None:
        self._counts: dict[bytes, int] = {}
        self.total = 0

    def __len__(self) -> int:
        return len(self._counts)

    def add(self, *packed: bytes) -> None:
        totals = self._counts
        for words, counts in [delta.unpack_encoded(packed_delta) for packed_delta in packed]:
            sums = map(add, counts, map(totals.get, words, repeat(0)))
            totals.update(zip(words, sums, strict=True))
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
        return ((len(some), b"".join(some)) for some in iter(lambda: [*islice(pairs, size)], []))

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


def resp_pair(times: int, word: bytes) -> bytes:
    """Encode a count and a word as two of the Redis protocol's bulk strings."""
    return b"$%d\r\n%d\r\n$%d\r\n%b\r\n" % (len(str(times)), times, len(word), word)


def release_memory() -> None:
    """Do nothing, because this kernel keeps no memory between calls."""
