"""Count the words in a set of files, one file at a time.

Usage: python3 labs/serial.py 'data/*.csv'

Prints every word with its count, starting with the most frequent.
"""

from __future__ import annotations

import glob
import os
import sys
from collections import Counter
from collections.abc import Iterable


def count(path: str) -> Counter[str]:
    """Count the words in a file.

    For a .csv file, split the `text` column on single spaces. Split any other file on whitespace.
    """
    if not path.endswith(".csv"):
        with open(path, encoding="utf-8") as file:
            return Counter(file.read().split())
    import pandas as pd  # type: ignore[import-untyped] # noqa: PLC0415 - slow to import

    words: Counter[str] = Counter()
    for text in pd.read_csv(path, lineterminator="\n")["text"]:
        words.update(str(text).split(" "))  # a missing value becomes "nan"
    return words


def files(patterns: Iterable[str]) -> list[str]:
    matches = (sorted(glob.glob(pattern, recursive=True)) for pattern in patterns)
    return [path for paths in matches for path in paths if os.path.isfile(path)]


def show(total: Counter[str]) -> None:
    """Print the words in descending order of frequency, breaking ties alphabetically."""
    for word, number in sorted(total.items(), key=lambda item: (-item[1], item[0])):
        print(f"{word}: {number}")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    result: Counter[str] = Counter()
    for name in files(sys.argv[1:]):
        result.update(count(name))
    show(result)
