"""Count how often each word occurs. A word is a case-sensitive sequence of letters."""

import re

reader = "chunk"


def map(place, text):
    for run in re.findall(r"[^\W\d_]+", text):
        # `\w` also matches some characters that are neither letters nor digits.
        for word in [run] if run.isalpha() else _letters(run).split():
            yield word, 1


def _letters(run):
    return "".join(character if character.isalpha() else " " for character in run)


def reduce(word, counts):
    yield sum(counts)


combine = sum
