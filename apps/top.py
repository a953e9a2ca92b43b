"""Find the words with the highest counts. Each input line is a word, a tab and a count."""

import heapq

arguments = {"count": "10"}
escape = False  # Write each word exactly as it was read.


def map(place, line):
    word, number = line.rsplit("\t", 1)
    yield "", (int(number), word)


def combine(nothing, rows):
    yield from heapq.nlargest(int(arguments["count"]), rows)


def reduce(nothing, rows):
    for number, word in heapq.nlargest(int(arguments["count"]), rows):
        yield word, number
