"""Work out which mistake explains a submission's wrong counts.

To find files that were skipped or counted more than once, a least-squares fit estimates how many
times each file was counted.

To recognize a tokenizer that does not simply split on spaces, each alternative is modeled as a
transformation of the space-separated words. It can therefore be applied to the expected counts,
without reading the input again.
"""

from __future__ import annotations

import re
import string
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from heapq import nsmallest
from itertools import islice, product
from runpy import run_path

from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from provision.software.cache import DATA

#: The serial word count that produces the expected results.
SERIAL = run_path(str(DATA / "labs/serial.py"))
#: The serial word counts of each input file.
Expected = Mapping[str, Counter[str]]
#: Words with a wrong count: {word: (expected, found)}.
Wrong = Mapping[str, tuple[int, int]]
#: How many of each file's rarest words to use in the fit, and the most files to attempt it for.
WORDS, MAX_FILES = 20, 1000
SHOWN = 5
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


def add_up(expected: Expected, files: Iterable[str]) -> Counter[str]:
    """Return the combined counts of some of the input files."""
    total: Counter[str] = Counter()
    for name in files:
        total.update(expected[name])
    return total


def compare(total: Counter[str], counts: Mapping[str, int]) -> Wrong:
    """Return the words whose ``counts`` differ from the expected ``total``."""
    pairs = ((word, total[word], counts.get(word, 0)) for word in total.keys() | counts.keys())
    return {word: (right, found) for word, right, found in pairs if right != found}


def too_high(wrong: Wrong) -> int:
    return sum(found > right for right, found in wrong.values())


def markers(expected: Expected) -> dict[str, tuple[str, int]]:
    """Choose a word that identifies each file, and return {file: (word, count)}.

    Files without a word of their own are left out. Long lowercase words are preferred, because a
    tokenizing mistake is least likely to change their counts.
    """
    spread = Counter(word for words in expected.values() for word in words)
    found = {}
    for name, words in expected.items():
        if own := [word for word in words if spread[word] == 1]:
            word = min(own, key=lambda word: (word.lower().split() != [word], -len(word), word))
            found[name] = (word, words[word])
    return found


def miscounted(expected: Expected, differences: Mapping[str, int]) -> list[str]:
    """Report the files that appear to have been skipped or counted more than once.

    Return [] if the wrong counts cannot be explained in this way.
    """
    import numpy as np  # noqa: PLC0415 - installed with pandas, which is optional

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


def tokenizer_difference(total: Mapping[str, int], found: Mapping[str, int], wrong: Wrong) -> str:
    """Describe how the submission's tokenization differs from ours, or return "" if it does not."""
    if way := describe_tokenizer(total, found):
        return f"Unlike the serial count, the submission {way}."
    strange = [word for word in found if word not in total]
    if any(word == "inbound" or "author_id" in word for word in strange):
        return (
            "The submission counts the CSV header row, so it is reading the tweets as plain "
            "text. To grade a solution written for text files, pass --data (for example, --data "
            "'books/*.txt')."
        )
    if strange:
        return (
            f"The submission counts {strange[0][:50]!r} as a word, but the serial count does not."
        )
    if not any(number for _, number in wrong.values()):
        frequent = max(wrong, key=lambda word: (wrong[word], word))
        return (
            f"The submission omits {len(wrong)} of {len(total)} words, such as {frequent[:50]!r}. "
            "All other counts are correct."
        )
    return ""


def word_rule(files: Iterable[str]) -> str:
    """State how labs/serial.py splits the given files into words."""
    rules = {
        'each tweet with `str(text).split(" ")`' if name.endswith(".csv")
        else "each text file with `text.split()`"
        for name in files
    }  # fmt: skip
    return (
        f"The expected rule is to split {' and '.join(sorted(rules))}, and to count every piece "
        "without changing its case or punctuation."
    )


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
