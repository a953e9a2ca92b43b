"""Helpers that run `start-job --engine` and `verify --output` in this process."""

import csv
import random
from collections import Counter

from faultline.all_commands import COMMANDS


def write_books(directory, files=4):
    """Write a few files with overlapping words, and return their counts."""
    directory.mkdir()
    numbers, counts = random.Random(1), Counter()
    for number in range(files):
        words = [f"wörd{int(numbers.paretovariate(0.3))}" for _ in range(2000)]
        (directory / f"{number}.txt").write_text(" ".join(words))
        counts.update(words)
    return counts


def count(pattern, output, *, engine="processes", code=0, **options):
    """Return the command's JSON, or its error message if ``code`` is not zero."""
    options |= {"input": [str(pattern)], "output": str(output), "engine": engine}
    reply = COMMANDS["start-job"].reply(None, options)
    assert reply.code == code, reply.reason
    return reply.reason if code else reply.answer


def verify(output, code=0):
    reply = COMMANDS["verify"].reply(None, {"output": str(output)})
    assert reply.code == code, reply.reason
    return reply.answer


def counts_in(output):
    """Read an output directory, in which no word may occur twice."""
    rows = []
    for part in output.glob("part-*"):
        with part.open(newline="") as file:
            rows += csv.reader(file, delimiter="\t")
    counts = {word: int(number) for word, number in rows}
    assert len(counts) == len(rows)
    return counts
