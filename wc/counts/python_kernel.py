"""The pure Python counting kernel, which is always available.

For speed, it keeps words as bytes and relies on methods that loop in C, such as `bytes.split`,
`Counter.update` and `dict.update`.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from itertools import chain, pairwise

from wc.counts import delta, python_tally
from wc.counts.composed import changed_words
from wc.text import tokenizers, utf8_stream
from wc.text.csv_header import COLUMN, Header
from wc.text.csv_records import Extracted
from wc.text.tokenizers import Whitespace
from wc.text.tweets_csv import ColumnReader, Part
from wc.text.utf8_stream import encoded_stream, valid_stream

KERNEL = "python"
Tally = python_tally.Tally
valid_length = utf8_stream.valid_length


def extract(_data: bytes, _field: Header | str) -> Extracted:
    """Leave every record to the caller. See wc.counts.kernel.Kernel."""
    return Extracted()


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


def release_memory() -> None:
    """Do nothing, because this kernel keeps no memory between calls."""
