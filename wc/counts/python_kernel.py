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
from wc.text.utf8_stream import valid_stream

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
        counts = _count_column(ColumnReader(column, part), valid_stream(pieces, errors))
    elif tokenizer_name == "whitespace":
        counts = _count_whitespace(pieces, errors)
    else:
        words = tokenizers.words(pieces, tokenizer_name, errors)
        return delta.pack(Counter(chain.from_iterable(words)))

    distinct_words = b" ".join(counts).decode()
    for word, replacements in changed_words(distinct_words, tokenizer_name).items():
        _replace_word(counts, word, replacements)
    return delta.pack_encoded(list(counts), list(counts.values()))


def _replace_word(counts: Counter[bytes], word: str, replacements: list[str]) -> None:
    times = counts.pop(word.encode())
    for replacement in replacements:
        counts[replacement.encode()] += times


def _count_column(reader: ColumnReader, pieces: Iterable[bytes]) -> Counter[bytes]:
    counts: Counter[bytes] = Counter()
    for values in reader.read(pieces):
        if values:
            counts.update(b" ".join(values).split(b" "))
    return counts


def _count_whitespace(pieces: Iterable[bytes], errors: str) -> Counter[bytes]:
    """Count whitespace-separated words, using the same rules as `str.split()`.

    To avoid decoding a word every time it occurs, this first splits the bytes on ASCII whitespace.
    It then splits each distinct word on any remaining Unicode whitespace.
    """
    words = Whitespace[bytes]()
    counts: Counter[bytes] = Counter()
    for piece in valid_stream(pieces, errors):
        counts.update(words.feed(piece))
    counts.update(words.finish())

    if _has_whitespace(b"".join(counts).decode()):
        distinct_words = b" ".join(counts).decode().split(" ")
        for word in distinct_words:
            # Every whitespace character except the space is unprintable. This test also catches a
            # few other words, but splitting them is harmless.
            if not word.isprintable():
                _replace_word(counts, word, word.split())
    return counts


def _has_whitespace(text: str) -> bool:
    return bool(text) and text.split() != [text]


def divide(packed: bytes, parts: int) -> list[bytes]:
    """See wc.counts.kernel.Kernel."""
    words, counts = delta.unpack_encoded(packed)

    # The words are sorted by their hashes, so each part is a contiguous range.
    part_numbers = [hashed * parts >> 32 for hashed in delta.word_hashes(words)]
    edges = [bisect_left(part_numbers, number) for number in range(parts + 1)]
    return [
        delta.pack_encoded(words[start:end], counts[start:end]) for start, end in pairwise(edges)
    ]


def release_memory() -> None:
    """Do nothing, because this kernel keeps no memory between calls."""
