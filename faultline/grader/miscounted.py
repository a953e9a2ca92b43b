"""Work out which files were skipped or counted more than once.

A least-squares fit estimates how many times each file was counted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from heapq import nsmallest

import numpy as np

from cgroups.common.wording import plural
from provision.reporting.formats import format_list

#: How many of each file's rarest words to use in the fit, and the most files to attempt it for.
WORDS, MAX_FILES = 20, 1000
SHOWN = 5


def miscounted(expected: Mapping[str, Counter[str]], differences: Mapping[str, int]) -> list[str]:
    """Report the files that appear to have been skipped or counted more than once.

    Return [] if the wrong counts cannot be explained in this way.
    """
    names = list(expected)
    if len(names) > MAX_FILES:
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
        causes.append(f"The submission counted {list_files(twice)} more than once.")
    if lost := [name for name, number in times.items() if number < 0]:
        causes.append(f"The submission did not count {list_files(lost)}.")
    return causes


def list_files(names: list[str]) -> str:
    """Format a list of file names, showing the first few and a count of the rest."""
    more = [plural(len(names) - SHOWN, "other file")] if len(names) > SHOWN else []
    return format_list([*names[:SHOWN], *more])
