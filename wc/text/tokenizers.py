"""The tokenizers: each defines what a word is, and is fed decoded text in pieces of any size.

whitespace  the words of `str.split()` on the whole text; the default
letters     maximal runs of letters (`str.isalpha`), each lower-cased once it is complete
tweets-csv  the words of a CSV file's `text` column (wc/text/tweets_csv.py)

A delta follows from its split's bytes, also if hosts of two versions share a job. So a tokenizer
never changes: a job stores the number of its rules (wc/jobs/spec.py), and those of later numbers
are tokenizers of their own.

whitespace-2  a byte order mark separates words, too, as it begins one of several joined files
letters-2     accents and vowel signs that are characters of their own belong to the letter
tweets-csv-2  the file may be saved in any form that its header shows (wc/text/csv_header.py)

All of these compose letters and accents (Unicode's NFC): both ways to write an é are one word.

Rules 1 and 2 follow the Unicode tables of the Python that runs them. whitespace-3, letters-3 and
tweets-csv-3 are those of number 2 with Unicode 14.0 on every Python (wc/text/unicode_14.py): a
later character is no letter and no accent.

A word that is cut between pieces is kept as a list of fragments and joined once, so the time for a
long word grows with its length, not with its square. No word may be longer than LONGEST_WORD
(wc/text/word_limit.py). Newlines are not translated. A byte order mark is kept as a character,
except by tweets-csv; readers remove the one at a file's start (wc/inputs/encodings.py).
"""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import AnyStr, Generic, Protocol
from unicodedata import category, normalize

from wc.text.csv_header import find_plain_header
from wc.text.tweets_csv import Tweets
from wc.text.unicode_14 import later_character
from wc.text.utf8_stream import decode_stream
from wc.text.word_limit import LONGEST_WORD, WordTooLong

#: Zero-width non-joiner and joiner.
JOINERS = "\u200c\u200d"


class WordStream(Protocol):
    """A tokenizer's state while it reads one stream."""

    def feed(self, text: str) -> list[str]:
        """Return the words that `text` completes, in order.

        Raises WordTooLong. In a piece longer than LONGEST_WORD such a word may go unnoticed.
        """

    def finish(self) -> list[str]:
        """Return the words that the end of the stream completes. Call it once, last."""


@dataclass(frozen=True)
class Tokenizer:
    """A named way to cut text into words.

    `splittable`: its words contain no white space, and do not depend on the text before them, so a
    file may be cut at white space and counted in several splits.
    """

    name: str
    splittable: bool
    start: Callable[[], WordStream]


class Whitespace(Generic[AnyStr]):
    """`str.split()` over pieces; for bytes `bytes.split()`, which knows ASCII white space only."""

    def __init__(self) -> None:
        self._fragments: list[AnyStr] = []  # parts of the word that the last piece cut
        self._size = 0  # bytes in `_fragments`

    def feed(self, text: AnyStr) -> list[AnyStr]:
        if not text:
            return []
        return self._complete(text.split(), not text[:1].isspace(), not text[-1:].isspace())

    def finish(self) -> list[AnyStr]:
        return self._complete([], False, False)

    def _complete(self, runs: list[AnyStr], continues: bool, open_ended: bool) -> list[AnyStr]:
        """Return the complete words of a piece whose words are `runs`; keep the one that it cuts.

        continues: the piece begins within a word; open_ended: it ends within one.
        """
        if self._fragments:
            if continues:
                self._extend(runs[0])
                if len(runs) == 1 and open_ended:
                    return []  # the whole piece lies within one word
                runs[0] = self._word()
            else:
                runs.insert(0, self._word())
        if open_ended:
            self._extend(runs.pop())
        return runs

    def _extend(self, fragment: AnyStr) -> None:
        self._fragments.append(fragment)
        self._size += len(fragment if isinstance(fragment, bytes) else fragment.encode())
        if self._size > LONGEST_WORD:
            raise WordTooLong

    def _word(self) -> AnyStr:
        """Join the fragments of a word that is complete."""
        word = self._fragments[0][:0].join(self._fragments)
        self._fragments, self._size = [], 0
        return word


class _Letters(Whitespace[str]):
    """Runs of letters, lower-cased only when they are complete.

    `"İ".lower()` has a character that is no letter, and the lower case of a sigma depends on
    whether it ends its word.
    """

    _ascii = re.compile(r"[A-Za-z]+")  # three times as fast as the next one
    # Letters, but also numbers that are no digits (Nl, No: roman numerals, fractions).
    _letters_or_numbers = re.compile(r"[^\W\d_]+")

    def feed(self, text: str) -> list[str]:
        if not text:
            return []
        if text.isascii():
            runs = self._ascii.findall(text)
        else:
            candidates = self._letters_or_numbers.findall(text)
            runs = [run for candidate in candidates for run in self._without_numbers(candidate)]
        return self._lowered(self._complete(runs, text[0].isalpha(), text[-1].isalpha()))

    def finish(self) -> list[str]:
        return self._lowered(super().finish())

    @staticmethod
    def _without_numbers(run: str) -> list[str]:
        if run.isalpha():
            return [run]
        return ["".join(part) for letters, part in groupby(run, str.isalpha) if letters]

    @staticmethod
    def _lowered(words: list[str]) -> list[str]:
        return [word.lower() for word in words]


class _MarkedLetters(Whitespace[str]):
    """Letters with the marks behind them, lower-cased as in `_Letters`. Joiners, which shape the
    letters around them, belong to a word, too, but do not end it."""

    # Letters, and all characters that are not ASCII.
    _candidates = re.compile(r"[A-Za-z\x80-\U0010ffff]+")

    def feed(self, text: str) -> list[str]:
        if not text:
            return []
        runs = self._candidates.findall(text)
        if not text.isascii():
            runs = [part for run in runs for part in ([run] if run.isalpha() else _marked(run))]
        return self._finished(self._complete(runs, bool(_marked(text[0])), bool(_marked(text[-1]))))

    def finish(self) -> list[str]:
        return self._finished(super().finish())

    _lower = staticmethod(str.lower)

    def _finished(self, words: list[str]) -> list[str]:
        """Drop marks that no letter precedes, such as those of an emoji."""
        for index, word in enumerate(words):
            if not word[0].isalpha():
                begin = (at for at, character in enumerate(word) if character.isalpha())
                words[index] = word[next(begin, len(word)) :]
        return [self._lower(word.rstrip(JOINERS)) for word in words if word]


class _KnownLetters(_MarkedLetters):
    """The letters and marks of Unicode 14.0 only."""

    def feed(self, text: str) -> list[str]:
        return super().feed(text if text.isascii() else later_character().sub(" ", text))

    @staticmethod
    def _lower(word: str, /) -> str:
        """A sigma is final if it ends a longer word. `str.lower` would ask for the case of its
        neighbours, which Unicode has changed for some."""
        if "\u03a3" in word:
            word = re.sub("(?<=.)\u03a3$", "\u03c2", word).replace("\u03a3", "\u03c3")
        return word.lower()


class _Kept(dict[int, int]):
    """For `str.translate`: letters, marks and joiners stay, all else becomes a blank."""

    def __missing__(self, code: int) -> int:
        kept = category(chr(code))[0] in "LM" or chr(code) in JOINERS
        self[code] = value = code if kept else ord(" ")
        return value


_KEPT = _Kept()


def _marked(text: str) -> list[str]:
    """Return the runs of letters, marks and joiners."""
    return text.translate(_KEPT).split()


class _Unmarked(Whitespace[str]):
    def feed(self, text: str) -> list[str]:
        return super().feed(text.replace("\ufeff", " "))


def compose(word: str, rules: int) -> str:
    """Return a word in NFC, as the rules of that number count it."""
    composed = word if rules == 1 else normalize("NFC", word)
    if rules < 3 or composed == word:  # then each of its parts is in NFC, too
        return composed
    parts = enumerate(later_character().split(word))
    return "".join(part if index % 2 else normalize("NFC", part) for index, part in parts)


class _Composed:
    """The words of another tokenizer, in NFC."""

    def __init__(self, words: WordStream, rules: int = 2) -> None:
        self._words, self._rules = words, rules

    def feed(self, text: str) -> list[str]:
        return self._composed(self._words.feed(text))

    def finish(self) -> list[str]:
        return self._composed(self._words.finish())

    def _composed(self, words: list[str]) -> list[str]:
        return [word if word.isascii() else compose(word, self._rules) for word in words]


TOKENIZERS = {
    tokenizer.name: tokenizer
    for tokenizer in (
        Tokenizer("whitespace", True, Whitespace[str]),
        Tokenizer("letters", True, _Letters),
        Tokenizer("tweets-csv", False, lambda: Tweets(find_plain_header)),
        Tokenizer("whitespace-2", True, lambda: _Composed(_Unmarked())),
        Tokenizer("letters-2", True, lambda: _Composed(_MarkedLetters())),
        Tokenizer("tweets-csv-2", False, lambda: _Composed(Tweets())),
        Tokenizer("whitespace-3", True, lambda: _Composed(_Unmarked(), 3)),
        Tokenizer("letters-3", True, lambda: _Composed(_KnownLetters(), 3)),
        Tokenizer("tweets-csv-3", False, lambda: _Composed(Tweets(), 3)),
    )
}


def tokenizer(name: str) -> Tokenizer:
    """Return the tokenizer of that name. Raises ValueError, which lists the known ones."""
    if name not in TOKENIZERS:
        offered = [known for known in TOKENIZERS if not known[-1].isdigit()]
        raise ValueError(f"Unknown tokenizer {name!r}. Choose from {', '.join(offered)}.")
    return TOKENIZERS[name]


def words(pieces: Iterable[bytes], name: str, errors: str = "strict") -> Iterator[list[str]]:
    """Yield the words in `pieces`, in order: for each piece a list of the words that it completes.

    Raises BadEncoding, WordTooLong, BadRecord (tweets-csv), ValueError for an unknown tokenizer.
    """
    stream = tokenizer(name).start()
    for text in decode_stream(pieces, errors):
        yield stream.feed(text)
    yield stream.finish()
