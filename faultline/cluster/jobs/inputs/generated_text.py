"""Generate reproducible input text."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path

#: The number of distinct words.
VOCABULARY = 20_000
#: The files that `make` writes repeat one block of text, which has this shape.
BLOCK_LINES = 1200
WORDS_PER_LINE = 100

#: The possible numbers of words in a line from `random_words`.
WORD_COUNTS = (0, 4, 200, 6_000, 60_000, 200_000)
#: Turns a number into a word, whose letters take one, two or three bytes in UTF-8.
DIGITS_TO_LETTERS = str.maketrans("0123456789", "abcdefäßλ語")
#: `add_random` spreads its files over this many subdirectories.
SUBDIRECTORIES = 3


def make(folder: Path, megabytes: float, sizes: Sequence[float]) -> str:
    """Generate a directory of text files, unless it already exists. Return a glob for the files.

    ``megabytes`` is their total size, and ``sizes`` gives their relative sizes.
    """
    if not folder.exists():
        total = sum(sizes)
        _write_files(folder, [int(megabytes * 1e6 * size / total) for size in sizes])
    return f"{folder}/*.txt"


def _write_files(folder: Path, file_sizes: Sequence[int]) -> None:
    """Create a directory with a text file of each size, in bytes."""
    lines = _block_lines()
    block = b"".join(lines)
    line_offsets = list(accumulate((len(line) for line in lines), initial=0))

    # A file repeats the block from some line onward, wrapping around at the end. With two blocks
    # in a row, such a rotation is just a slice, which needs no copying.
    two_blocks = memoryview(block + block)

    folder.mkdir()
    for number, size in enumerate(file_sizes):
        # Start each file on a different line, so that counting the wrong file is detected.
        start = line_offsets[number % BLOCK_LINES]
        rotated_block = two_blocks[start : start + len(block)]
        _write_repeatedly(folder / f"{number:07}.txt", rotated_block, size)


def _write_repeatedly(path: Path, block: memoryview, size: int) -> None:
    """Create a file of exactly ``size`` bytes by repeating a block, cutting the last copy short."""
    with path.open("wb") as file:
        remaining = size
        while remaining > 0:
            remaining -= file.write(block[:remaining])


def _block_lines() -> list[bytes]:
    """Return the same random lines every time. Their words follow Zipf's law, like real text."""
    rng = random.Random(1)  # noqa: S311 - fixed seed
    vocabulary = [f"word{number}" for number in range(VOCABULARY)]
    weights = [1 / rank for rank in range(1, VOCABULARY + 1)]

    lines = []
    for _ in range(BLOCK_LINES):
        words = rng.choices(vocabulary, weights, k=WORDS_PER_LINE)
        lines.append(" ".join(words).encode() + b"\n")
    return lines


def random_words(rng: random.Random) -> str:
    """Return a line of up to 200,000 random words in mixed alphabets, with skewed frequencies."""
    word_count = rng.choice(WORD_COUNTS)
    numbers = [int(rng.paretovariate(0.5)) % VOCABULARY for _ in range(word_count)]
    line = " ".join(map(str, numbers))
    return line.translate(DIGITS_TO_LETTERS) + "\n"


def add_random(folder: Path, rng: random.Random, files: int) -> None:
    """Add sequentially numbered files of random words, spread over several subdirectories."""
    used_numbers = [int(file.stem) for file in folder.rglob("*.txt")]
    first_number = max(used_numbers, default=-1) + 1

    for number in range(first_number, first_number + files):
        subdirectory = folder / f"d{number % SUBDIRECTORIES}"
        subdirectory.mkdir(parents=True, exist_ok=True)
        (subdirectory / f"{number}.txt").write_text(random_words(rng), "utf-8")
