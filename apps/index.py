"""Build an inverted index, which lists the files that each word appears in."""

import re
from itertools import groupby


def map(place, line):
    path, _ = place
    for word in set(re.findall(r"\w+", line)):
        yield word, path


def combine(word, paths):
    for path, _ in groupby(paths):  # Values are sorted, so duplicates are adjacent.
        yield path


def reduce(word, paths):
    yield tuple(path for path, _ in groupby(paths))
