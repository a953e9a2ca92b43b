"""Recognize counts of texts that were split in another way than the labs do: at single spaces.

Each way turns the words between single spaces into others. So the expected counts suffice, and no
text is split again.
"""

from __future__ import annotations

import re
import string
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice, product

from provision.reporting.formats import format_list

Way = Callable[[str], Iterable[str]]
_WITHOUT_PUNCTUATION = str.maketrans("", "", string.punctuation)


def _same(word: str) -> Iterable[str]:
    return [word]


#: Of each group a program has one way. Those of the first are applied first.
WAYS: tuple[dict[str, Way], ...] = (
    {
        "": _same,
        "skips tweets that have no text": lambda word: [] if word == "nan" else [word],
        'counts missing text as ""': lambda word: ["" if word == "nan" else word],
    },
    {"": _same, "splits on any whitespace": str.split},
    {"": _same, "converts words to lowercase": lambda word: [word.lower()]},
    {
        "": _same,
        "strips punctuation from the ends of words": lambda word: [word.strip(string.punctuation)],
        "removes punctuation": lambda word: [word.translate(_WITHOUT_PUNCTUATION)],
        "keeps only letters and digits": lambda word: [re.sub(r"\W", "", word)],
        "keeps only ASCII letters": lambda word: [re.sub("[^a-zA-Z]", "", word)],
        "splits on non-alphanumeric characters": lambda word: re.findall(r"\w+", word),
    },
)
#: Number of words that rule out most ways.
SAMPLE = 500


def find_way(expected: Mapping[str, int], found: Mapping[str, int]) -> str:
    """Return the ways that turn the expected counts into those found, "" if there are none."""
    sample = dict(islice(((w, n) for w, n in expected.items() if not w.isalnum()), SAMPLE))
    for names in product(*WAYS):
        ways = [group[name] for group, name in zip(WAYS, names, strict=True)]
        if not _changed(sample, ways).keys() - {""} <= found.keys():
            continue
        changed = _changed(expected, ways)
        empty = changed.pop("", 0) - found.get("", 0)
        if empty >= 0 and changed == {word: number for word, number in found.items() if word}:
            left_out = "strips leading or trailing spaces" if "" in found else "skips empty words"
            return format_list(filter(None, (*names, left_out if empty else "")))
    return ""


def _changed(counts: Mapping[str, int], ways: Iterable[Way]) -> dict[str, int]:
    for way in ways:
        if way is not _same:
            changed: Counter[str] = Counter()
            for word, number in counts.items():
                for part in way(word):
                    changed[part] += number
            counts = changed
    return dict(counts)
