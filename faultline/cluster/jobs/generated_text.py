"""Generate reproducible input text."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path

#: Files repeat one block of text, which has this many lines, words per line and distinct words.
LINES, LINE_WORDS, VOCABULARY = 1200, 100, 20_000


def make(folder: Path, megabytes: float, sizes: Sequence[float]) -> str:
    """Generate a directory of text files, unless it already exists. Return a glob for the files.

    ``megabytes`` is their total size, and ``sizes`` gives their relative sizes.
    """
    if not folder.exists():
        rng = random.Random(1)  # noqa: S311 - fixed seed
        words = [f"word{number}" for number in range(VOCABULARY)]
        weights = [1 / (number + 1) for number in range(VOCABULARY)]
        lines = [" ".join(rng.choices(words, weights, k=LINE_WORDS)) for _ in range(LINES)]
        twice = memoryview("".join(f"{line}\n" for line in lines * 2).encode())
        starts = [0, *accumulate(len(line) + 1 for line in lines)]
        folder.mkdir()
        for number, size in enumerate(sizes):
            # Start each file on a different line, so that counting the wrong file is detected.
            first = starts[number % LINES]
            block = twice[first : first + starts[-1]]
            remaining = int(megabytes * 1e6 * size / sum(sizes))
            with (folder / f"{number:07}.txt").open("wb") as file:
                while remaining > 0:
                    remaining -= file.write(block[:remaining])
    return f"{folder}/*.txt"


def random_words(rng: random.Random) -> str:
    """Return a line of up to 200,000 random words in mixed alphabets, with skewed frequencies."""
    words = rng.choice((0, 4, 200, 6_000, 60_000, 200_000))
    numbers = " ".join(str(int(rng.paretovariate(0.5)) % VOCABULARY) for _ in range(words))
    return numbers.translate(str.maketrans("0123456789", "abcdefäßλ語")) + "\n"


def add_random(folder: Path, rng: random.Random, files: int) -> None:
    """Add sequentially numbered files of random words, spread over three subdirectories."""
    first = max((int(file.stem) + 1 for file in folder.rglob("*.txt")), default=0)
    for number in range(first, first + files):
        (folder / f"d{number % 3}").mkdir(parents=True, exist_ok=True)
        (folder / f"d{number % 3}/{number}.txt").write_text(random_words(rng), "utf-8")
