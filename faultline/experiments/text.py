"""Generate text to count, the same each time."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import accumulate
from pathlib import Path

#: The block that files repeat: lines, words a line, and different words.
LINES, LINE_WORDS, VOCABULARY = 1200, 100, 20_000


def make(folder: Path, megabytes: float, sizes: Sequence[float]) -> str:
    """Generate text files in a folder, unless it exists, and return their glob pattern.

    ``megabytes`` is their total size; ``sizes`` are their relative sizes.
    """
    if not folder.exists():
        rng = random.Random(1)  # noqa: S311 - the same for all
        words = [f"word{number}" for number in range(VOCABULARY)]
        weights = [1 / (number + 1) for number in range(VOCABULARY)]
        lines = [" ".join(rng.choices(words, weights, k=LINE_WORDS)) for _ in range(LINES)]
        twice = memoryview("".join(f"{line}\n" for line in lines * 2).encode())
        starts = [0, *accumulate(len(line) + 1 for line in lines)]
        folder.mkdir()
        for number, size in enumerate(sizes):
            # Each begins at another line: else one file counted in place of another looks right.
            first = starts[number % LINES]
            block = twice[first : first + starts[-1]]
            remaining = int(megabytes * 1e6 * size / sum(sizes))
            with (folder / f"{number:07}.txt").open("wb") as file:
                while remaining > 0:
                    remaining -= file.write(block[:remaining])
    return f"{folder}/*.txt"
