"""Find the files whose counts explain a wrong total.

Least squares give the number of times that each file was counted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from heapq import nsmallest

import numpy as np

from provision.reporting.formats import plural

#: Number of words to compare for each file, its rarest ones. With more files than the maximum,
#: miscounted ones are not named.
WORDS, MOST_FILES = 20, 1000
SHOWN = 5


def miscounted(expected: Mapping[str, Counter[str]], differences: Mapping[str, int]) -> list[str]:
    """Return the files that were counted too often or not at all, if they explain all; else []."""
    names = list(expected)
    if len(names) > MOST_FILES:
        return []
    spread = Counter(word for words in expected.values() for word in words)
    sample = {
        word
        for words in expected.values()
        for word in nsmallest(WORDS, words, key=lambda word: (spread[word], word))
    }
    rows = np.array([[expected[name].get(word, 0) for name in names] for word in sample], float)
    deltas = np.array([differences.get(word, 0) for word in sample], float)
    times = dict(zip(names, np.linalg.lstsq(rows, deltas)[0].round().astype(int), strict=True))
    remaining = Counter(differences)
    for name, number in times.items():
        for word, count in expected[name].items() if number else ():
            remaining[word] -= int(number) * count
    if any(remaining.values()):
        return []
    causes = []
    if twice := [name for name, number in times.items() if number > 0]:
        causes.append(f"The submission counted {some(twice)} more than once.")
    if lost := [name for name, number in times.items() if number < 0]:
        causes.append(f"The submission did not count {some(lost)}.")
    return causes


def some(names: list[str]) -> str:
    """Return the first names of files, and the number of the others."""
    more = f" and {plural(len(names) - SHOWN, 'other file')}" if len(names) > SHOWN else ""
    return ", ".join(names[:SHOWN]) + more
