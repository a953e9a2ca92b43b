"""Recognize a tokenizer that does not simply split on spaces, from the counts that it produces.

Each mistake is modeled as a transformation of the space-separated words. It can therefore be
applied to the expected counts, without reading the input again.
"""

from __future__ import annotations

import re
import string
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice, product
from typing import NamedTuple

from faultline.course.solution.miscounts import Wrong
from faultline_common.reporting.formats import format_list

#: How many words to try a tokenizer on first, which rules out most of them quickly.
SAMPLE_WORDS = 500
#: The most characters of a word that a message quotes.
QUOTED_CHARACTERS = 50
#: The word that the serial count has for a tweet without any text.
MISSING_TEXT = "nan"
_WITHOUT_PUNCTUATION = str.maketrans("", "", string.punctuation)


class _Mistake(NamedTuple):
    """A way in which a tokenizer can differ from splitting on spaces."""

    #: Completes the sentence "The solution ...".
    description: str
    #: Returns the words that such a tokenizer counts in place of one correct word.
    transform: Callable[[str], Iterable[str]]


#: A tokenizer makes at most one mistake from each group. The groups are applied in order.
_MISTAKE_GROUPS = (
    (
        _Mistake(
            "skips tweets that have no text", lambda word: [] if word == MISSING_TEXT else [word]
        ),
        _Mistake('counts missing text as ""', lambda word: ["" if word == MISSING_TEXT else word]),
    ),
    (_Mistake("splits on any whitespace", str.split),),
    (_Mistake("converts words to lowercase", lambda word: [word.lower()]),),
    (
        _Mistake(
            "strips punctuation from the ends of words",
            lambda word: [word.strip(string.punctuation)],
        ),
        _Mistake("removes punctuation", lambda word: [word.translate(_WITHOUT_PUNCTUATION)]),
        _Mistake("keeps only letters and digits", lambda word: [re.sub(r"\W", "", word)]),
        _Mistake("keeps only ASCII letters", lambda word: [re.sub("[^a-zA-Z]", "", word)]),
        _Mistake("splits on non-alphanumeric characters", lambda word: re.findall(r"\w+", word)),
    ),
)


def tokenizer_difference(total: Mapping[str, int], counts: Mapping[str, int], wrong: Wrong) -> str:
    """Describe how the submission's tokenization differs from ours, or return "" if it does not."""
    if mistake := describe_tokenizer(total, counts):
        return f"Unlike the serial count, the submission {mistake}."

    extra_words = [word for word in counts if word not in total]
    if any(_is_from_csv_header(word) for word in extra_words):
        return (
            "The submission counts the CSV header row, so it is reading the tweets as plain "
            "text. To grade a solution written for text files, pass --data (for example, --data "
            "'books/*.txt')."
        )
    if extra_words:
        example = extra_words[0][:QUOTED_CHARACTERS]
        return f"The submission counts {example!r} as a word, but the serial count does not."

    only_omits_words = all(actual == 0 for _expected, actual in wrong.values())
    if only_omits_words:
        most_frequent = max(wrong, key=lambda word: (wrong[word], word))
        return (
            f"The submission omits {len(wrong)} of {len(total)} words, such as "
            f"{most_frequent[:QUOTED_CHARACTERS]!r}. All other counts are correct."
        )
    return ""


def _is_from_csv_header(word: str) -> bool:
    return word == "inbound" or "author_id" in word


def word_rule(files: Iterable[str]) -> str:
    """State how labs/serial.py splits the given files into words."""
    rules = set()
    for name in files:
        if name.endswith(".csv"):
            rules.add('each tweet with `str(text).split(" ")`')
        else:
            rules.add("each text file with `text.split()`")

    return (
        f"The expected rule is to split {' and '.join(sorted(rules))}, and to count every piece "
        "without changing its case or punctuation."
    )


def describe_tokenizer(expected: Mapping[str, int], actual: Mapping[str, int]) -> str:
    """Describe the tokenizer that explains a submission's counts, or return "" if none fits."""
    unusual_words = (word for word in expected if not word.isalnum())
    sample = {word: expected[word] for word in islice(unusual_words, SAMPLE_WORDS)}
    actual_nonempty = {word: count for word, count in actual.items() if word}

    for mistakes in _combinations_of_mistakes():
        sample_words = _count_with(mistakes, sample).keys() - {""}
        if not sample_words <= actual.keys():
            continue

        # Any of these tokenizers may also leave out empty words, so those are compared separately.
        predicted = _count_with(mistakes, expected)
        omitted_empty_words = predicted.pop("", 0) - actual.get("", 0)
        if omitted_empty_words < 0 or predicted != actual_nonempty:
            continue

        descriptions = [mistake.description for mistake in mistakes]
        if omitted_empty_words and "" in actual:
            descriptions.append("strips leading or trailing spaces")
        elif omitted_empty_words:
            descriptions.append("skips empty words")
        return format_list(descriptions)
    return ""


def _combinations_of_mistakes() -> Iterable[list[_Mistake]]:
    """Yield the mistakes of each tokenizer that we can recognize, starting with none at all."""
    choices_by_group = [(None, *group) for group in _MISTAKE_GROUPS]
    for choices in product(*choices_by_group):
        yield [mistake for mistake in choices if mistake is not None]


def _count_with(mistakes: Iterable[_Mistake], counts: Mapping[str, int]) -> dict[str, int]:
    """Return what some correct counts would have been if the tokenizer had made these mistakes."""
    for mistake in mistakes:
        transformed: Counter[str] = Counter()
        for word, count in counts.items():
            for part in mistake.transform(word):
                transformed[part] += count
        counts = transformed
    return dict(counts)
