"""Recognize submissions that tokenize text in some other way than splitting on spaces.

Each alternative tokenizer is modeled as a transformation of the space-separated words. It can
therefore be applied to the expected counts, without reading the input again.
"""

from __future__ import annotations

import re
import string
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice, product

from provision.reporting.formats import format_list

Variant = Callable[[str], Iterable[str]]
_WITHOUT_PUNCTUATION = str.maketrans("", "", string.punctuation)


def _same(word: str) -> Iterable[str]:
    return [word]


#: A submission uses one variant from each group. The groups are applied in order.
VARIANTS: tuple[dict[str, Variant], ...] = (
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
#: The size of the word sample used to rule out most variants quickly.
SAMPLE = 500


def describe_tokenizer(expected: Mapping[str, int], found: Mapping[str, int]) -> str:
    """Describe the tokenizer that explains a submission's counts, or return "" if none fits."""
    sample = dict(islice(((w, n) for w, n in expected.items() if not w.isalnum()), SAMPLE))
    for names in product(*VARIANTS):
        variants = [group[name] for group, name in zip(VARIANTS, names, strict=True)]
        if not _changed(sample, variants).keys() - {""} <= found.keys():
            continue
        changed = _changed(expected, variants)
        empty = changed.pop("", 0) - found.get("", 0)
        if empty >= 0 and changed == {word: number for word, number in found.items() if word}:
            left_out = "strips leading or trailing spaces" if "" in found else "skips empty words"
            return format_list(filter(None, (*names, left_out if empty else "")))
    return ""


def _changed(counts: Mapping[str, int], variants: Iterable[Variant]) -> dict[str, int]:
    for variant in variants:
        if variant is not _same:
            changed: Counter[str] = Counter()
            for word, number in counts.items():
                for part in variant(word):
                    changed[part] += number
            counts = changed
    return dict(counts)
