"""Generate text from made-up words.

Generated words follow either Zipf's law (the word with rank r has a frequency proportional to 1/r)
or a uniform distribution. Uniform text is the worst case for a given vocabulary size, because
repeats of a word are as far apart as possible.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from unicodedata import normalize

#: The default vocabulary size and the number of words per block.
VOCABULARY, DRAWN = 1_000_000, 1_000_000
#: For uniform text, multiplying the rank by an odd number modulo 16^7 produces unique 7-digit
#: hexadecimal words in a seemingly random order.
SCRAMBLE, MAX_EQUAL = 0x9E3779B, 16**7
EQUAL_BYTES = 8
#: The characters of each script in mixed text.
SCRIPTS = {
    "English": range(0x61, 0x7B),
    "accented Latin": [*range(0x61, 0x7B), *range(0xE0, 0xEB)],
    "Greek": range(0x3B1, 0x3CA),
    "Cyrillic": range(0x430, 0x450),
    "Arabic": range(0x627, 0x63B),
    "Devanagari": [*range(0x915, 0x929), *range(0x93E, 0x943)],
    "hiragana": range(0x3041, 0x3094),
    "Chinese": range(0x4E00, 0x5A00),
    "Korean": range(0xAC00, 0xB000),
    "emoji": range(0x1F600, 0x1F650),
}
#: The separators in mixed text, a quarter of which are not ASCII.
SPACES = " " * 17 + "\n\u00a0\u2003\u2009\u2028\u202f\u3000"


def zipf_words(seed: int, words: int) -> Iterator[bytes]:
    """Yield blocks of random words whose frequencies follow Zipf's law."""
    rng = random.Random(seed)
    letters = "etaoinshrdlucmfwypvbgkjqxz"
    vocabulary = [
        "".join(rng.choices(letters, k=2 + min(9, rank.bit_length() // 2))) + f"{rank:x}"
        for rank in range(1, words + 1)
    ]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, words + 1)))
    while True:
        yield (" ".join(rng.choices(vocabulary, cum_weights=weights, k=DRAWN)) + "\n").encode()


def equal_words(words: int) -> Iterator[bytes]:
    """Yield blocks of text in which every word is equally frequent.

    ``words`` is the vocabulary size (at most MAX_EQUAL). Each word takes EQUAL_BYTES bytes,
    including the trailing space.
    """
    ranks = itertools.cycle(range(words))
    while True:
        block = (f"{n * SCRAMBLE % MAX_EQUAL:07x}" for n in itertools.islice(ranks, DRAWN))
        yield (" ".join(block) + "\n").encode()


def mixed_words(seed: int, words: int) -> Iterator[bytes]:
    """Yield blocks of words in many scripts, separated by ASCII and Unicode spaces.

    The frequencies follow Zipf's law, and the script can change with every word.
    """
    rng = random.Random(seed)
    alphabets = itertools.cycle([list(map(chr, codes)) for codes in SCRIPTS.values()])
    vocabulary = [
        normalize("NFC", "".join(rng.choices(next(alphabets), k=2 + rank.bit_length() // 4)))
        for rank in range(1, words + 1)
    ]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, words + 1)))
    while True:
        block = rng.choices(vocabulary, cum_weights=weights, k=DRAWN)
        yield "".join(map(str.__add__, block, rng.choices(SPACES, k=DRAWN))).encode()
