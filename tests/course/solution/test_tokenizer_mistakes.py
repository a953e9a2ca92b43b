"""Recognizing a tokenizing mistake from a solution's counts."""

from collections import Counter

import pytest

from faultline.course.solution.tokenizer_mistakes import describe_tokenizer

TEXT = "The cat, the dog\nand THE well-fed cat"


@pytest.mark.parametrize(
    ("words", "mistake"),
    [
        (TEXT.split(), "splits on any whitespace"),
        (TEXT.lower().split(" "), "converts words to lowercase"),
        (TEXT.replace(",", "").split(" "), "strips punctuation from the ends of words"),
        (TEXT.split(" ") * 2, ""),
    ],
)
def test_a_mistake_is_only_named_if_it_explains_the_counts(words, mistake):
    assert describe_tokenizer(Counter(TEXT.split(" ")), Counter(words)) == mistake
