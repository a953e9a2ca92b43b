"""Choose the words that a submission is most likely to mistake for something else.

Most of them come from the names that it sent to Redis while it counted `ORDINARY_WORDS`. Suppose
that it kept a key "count:apple" for the word "apple", and a key "count:meta:files" for itself. The
word "meta:files" then shows that the two kinds of key can collide.
"""

from __future__ import annotations

import re
import string
from collections.abc import Iterator, Sequence

#: The words that a submission counts while its names are recorded. The first is in every tweet.
ORDINARY_WORDS = ("apple", "berry", "cherry")
#: This keeps the files no larger than the default input, so that their size tests nothing.
MAX_WORDS = 1000
#: Words that Python, pandas, Lua or Redis may convert, unescape or read as a pattern.
CONVERTIBLE_WORDS = r"""
    0 1 2 -1 -0 +1 007 1.0 1.50 .5 1e3 1_000 0x10 12345678901234567890 0-0 1-0
    nan NaN NA N/A inf -inf None nil null NULL true True false 2017-10-31 12:30
    {} [] [1] {"x":1} "x" 'x' b'x' \n \u0078 %s %20 {x} [x] x.y.z
""".split()  # noqa: SIM905 - easier to read without more quotes
#: Words that strip(), splitlines() or a home-made encoding can damage, above all at either end of a
#: file. They only occur in tweets, which are not split at every kind of whitespace.
EDGE_WORDS = ("", "\tx", "x\t", "\nx", "x\n", "\n", "\u2028x\u2028", "\x1fx\x1e", "é" * 300)
SEPARATOR = re.compile(r"[\W_]+")


def choose_words(names: Sequence[str]) -> list[str]:
    """Return the words to try on a submission that sent ``names``, with the names first."""
    separators = {*string.punctuation}
    derived = set(_colliding_words(names))
    for name in names:
        separators.update(SEPARATOR.findall(name))
        derived.update(_parts(name))

    punctuated = [word for separator in _shortest_first(separators) for word in _around(separator)]
    candidates = [*names, *CONVERTIBLE_WORDS, *punctuated, *_shortest_first(derived)]
    words = [word for word in dict.fromkeys(candidates) if word and word not in ORDINARY_WORDS]
    return words[:MAX_WORDS]


def _shortest_first(texts: set[str]) -> list[str]:
    return sorted(texts, key=lambda text: (len(text), text))


def _around(separator: str) -> list[str]:
    """Return words that have a separator in each position."""
    return [f"x{separator}y", f"{separator}x", f"x{separator}", separator]


def _parts(name: str) -> Iterator[str]:
    """Yield what lies between a name's separators, and before and after each of them."""
    yield from SEPARATOR.split(name)
    for separator in SEPARATOR.finditer(name):
        for position in separator.span():
            yield name[:position]
            yield name[position:]


def _colliding_words(names: Sequence[str]) -> Iterator[str]:
    """Yield the words from which the submission would build a name that it already uses."""
    ordinary_word = ORDINARY_WORDS[0]
    affixes = {tuple(name.split(ordinary_word, 1)) for name in names if ordinary_word in name}
    for prefix, suffix in affixes:
        for name in names:
            if name.startswith(prefix) and name.endswith(suffix):
                yield name.removeprefix(prefix).removesuffix(suffix)
