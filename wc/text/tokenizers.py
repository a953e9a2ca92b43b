"""Tokenizers, which split decoded text into words and accept it in chunks of any size.

- whitespace (the default) splits the text like `str.split()`, and also at byte order marks, because
  they appear in concatenated files.
- letters finds maximal runs of letters, with their combining accents and vowel signs, and
  lowercases each complete run.
- tweets-csv splits one column of a CSV file (wc/text/tweets_csv.py).

All of them normalize words to NFC, so both ways of writing é count as the same word.

A split must produce the same counts on every host, whichever Python it has. The rules are therefore
pinned to Unicode 14.0 (wc/text/unicode_14.py), so newer characters are never letters or accents.

A word that spans chunks is collected as fragments and joined once, which avoids quadratic time.
Words cannot be longer than LONGEST_WORD (wc/text/word_limit.py). Newlines are not translated.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import AnyStr, Generic, Protocol
from unicodedata import category, is_normalized, normalize

from wc.text.csv_header import COLUMN
from wc.text.tweets_csv import ColumnReader, Part
from wc.text.unicode_14 import later_character
from wc.text.utf8_stream import decode_stream, valid_stream
from wc.text.word_limit import LONGEST_WORD, WordTooLong

#: Zero-width non-joiner and joiner.
JOINERS = "\u200c\u200d"
CAPITAL_SIGMA = "\u03a3"
SMALL_SIGMA = "\u03c3"
FINAL_SIGMA = "\u03c2"


class WordStream(Protocol):
    """A tokenizer's state while it reads one stream."""

    def feed(self, text: str) -> list[str]:
        """Consume a chunk of text and return the words that are now complete, in order.

        Raises WordTooLong if a word exceeds the length limit. Words that lie entirely within one
        chunk are not always checked.
        """

    def finish(self) -> list[str]:
        """Return any remaining words. Call this once, at the end of the stream."""


@dataclass(frozen=True)
class Tokenizer:
    """A named method of splitting text into words.

    `splittable` is True if words never contain whitespace or depend on earlier text. A file can
    then be divided at whitespace and counted as several splits.
    """

    name: str
    splittable: bool
    new_stream: Callable[[], WordStream] | None = None

    @property
    def is_csv(self) -> bool:
        return self.name == "tweets-csv"

    def start(self) -> WordStream:
        """Return the state for reading one stream of plain text."""
        if self.new_stream is None:
            raise TypeError(f"The {self.name} tokenizer reads records, not plain text.")
        return self.new_stream()


class Whitespace(Generic[AnyStr]):
    """An incremental version of `str.split()`. Byte strings are split on ASCII whitespace only."""

    def __init__(self) -> None:
        self._fragments: list[AnyStr] = []  # the unfinished word from earlier chunks
        self._size = 0  # bytes in `_fragments`

    def feed(self, text: AnyStr) -> list[AnyStr]:
        if not text:
            return []
        return self._complete(
            text.split(),
            starts_in_word=not text[:1].isspace(),
            ends_in_word=not text[-1:].isspace(),
        )

    def finish(self) -> list[AnyStr]:
        return self._complete([], starts_in_word=False, ends_in_word=False)

    def _complete(
        self, runs: list[AnyStr], starts_in_word: bool, ends_in_word: bool
    ) -> list[AnyStr]:
        """Return the words that end in this chunk, including any that started in an earlier chunk.

        `runs` holds the chunk's words. If the chunk ends in a word, that word may be incomplete, so
        it is kept for the next call.
        """
        if self._fragments and starts_in_word:
            # The first run continues the unfinished word from the earlier chunks.
            self._extend(runs[0])
            if len(runs) == 1 and ends_in_word:
                return []  # the whole chunk lies within that word
            runs[0] = self._take_word()
        elif self._fragments:
            # The unfinished word turns out to have ended with the previous chunk.
            runs.insert(0, self._take_word())

        if ends_in_word:
            self._extend(runs.pop())
        return runs

    def _extend(self, fragment: AnyStr) -> None:
        self._fragments.append(fragment)
        self._size += len(fragment if isinstance(fragment, bytes) else fragment.encode())
        if self._size > LONGEST_WORD:
            raise WordTooLong

    def _take_word(self) -> AnyStr:
        """Join the buffered fragments into a word and clear the buffer."""
        string_type = type(self._fragments[0])  # str or bytes
        word = string_type().join(self._fragments)
        self._fragments = []
        self._size = 0
        return word


class _Letters(Whitespace[str]):
    """Split text into runs of letters, each with its combining marks, and lowercase them.

    Zero-width joiners affect the shape of nearby letters, so they are also kept, except at the end
    of a word. Only complete words are lowercased, because the lowercase form of sigma depends on
    whether it ends the word.
    """

    # Matches ASCII letters and any non-ASCII character. The negated form compiles much faster.
    _candidates = re.compile(r"[^\0-@\[-`{-\x7f]+")

    def feed(self, text: str) -> list[str]:
        if not text:
            return []

        if not text.isascii():
            text = later_character().sub(" ", text)
        candidates = self._candidates.findall(text)
        runs = candidates if text.isascii() else self._split_candidates(candidates)
        return self._complete(
            runs, starts_in_word=_is_word_part(text[0]), ends_in_word=_is_word_part(text[-1])
        )

    @staticmethod
    def _split_candidates(candidates: list[str]) -> list[str]:
        """Split each candidate at any non-ASCII characters that cannot be part of a word."""
        runs = []
        for candidate in candidates:
            if candidate.isalpha():
                runs.append(candidate)
            else:
                runs += candidate.translate(_WORD_PARTS).split()
        return runs

    def _complete(self, runs: list[str], starts_in_word: bool, ends_in_word: bool) -> list[str]:
        """Lowercase words and strip stray combining marks, such as those left by an emoji."""
        words = super()._complete(runs, starts_in_word, ends_in_word)
        for index, word in enumerate(words):
            if not word[0].isalpha():
                words[index] = _from_first_letter(word)
        return [_lower(word.rstrip(JOINERS)) for word in words if word]


def _from_first_letter(word: str) -> str:
    for index, character in enumerate(word):
        if character.isalpha():
            return word[index:]
    return ""


def _lower(word: str) -> str:
    """Lowercase a word, handling the Greek letter sigma consistently.

    Sigma has a special word-final form, and `str.lower` may choose a different form depending
    on the Unicode version. Here, the final form is used only at the end of a word with more
    than one letter.
    """
    if CAPITAL_SIGMA in word:
        if len(word) > 1 and word.endswith(CAPITAL_SIGMA):
            word = word[:-1] + FINAL_SIGMA
        word = word.replace(CAPITAL_SIGMA, SMALL_SIGMA)
    return word.lower()


def _is_word_part(character: str) -> bool:
    """Return True for a letter, a combining mark or a zero-width joiner."""
    return category(character).startswith(("L", "M")) or character in JOINERS


class _WordParts(dict[int, int]):
    """A `str.translate` table that turns every character that is not part of a word into a space.

    It is filled on demand, because there are over a million code points.
    """

    def __missing__(self, code: int) -> int:
        self[code] = code if _is_word_part(chr(code)) else ord(" ")
        return self[code]


_WORD_PARTS = _WordParts()


class _Unmarked(Whitespace[str]):
    """Like `Whitespace`, but also split at byte order marks."""

    def feed(self, text: str) -> list[str]:
        return super().feed(text.replace("\ufeff", " "))


def compose(word: str) -> str:
    """Normalize a word to NFC, apart from any characters that are newer than Unicode 14.0."""
    if is_normalized("NFC", word):  # every part of an NFC string is also in NFC
        return word

    # `split` keeps the newer characters, so the parts are [text, character, text, ...].
    parts = later_character().split(word)
    for index in range(0, len(parts), 2):
        parts[index] = normalize("NFC", parts[index])
    return "".join(parts)


class _Composed:
    """Wrap another tokenizer and normalize its words to NFC."""

    def __init__(self, words: WordStream) -> None:
        self._words = words

    def feed(self, text: str) -> list[str]:
        return _composed(self._words.feed(text))

    def finish(self) -> list[str]:
        return _composed(self._words.finish())


def _composed(words: list[str]) -> list[str]:
    return [word if word.isascii() else compose(word) for word in words]


TOKENIZERS = {
    tokenizer.name: tokenizer
    for tokenizer in (
        Tokenizer("whitespace", True, lambda: _Composed(_Unmarked())),
        Tokenizer("letters", True, lambda: _Composed(_Letters())),
        Tokenizer("tweets-csv", False),
    )
}


def tokenizer(name: str) -> Tokenizer:
    """Look up a tokenizer by name, or raise a ValueError that lists the valid names."""
    if name not in TOKENIZERS:
        raise ValueError(f"Unknown tokenizer {name!r}. Choose from {', '.join(TOKENIZERS)}.")
    return TOKENIZERS[name]


def words(
    pieces: Iterable[bytes],
    name: str,
    errors: str = "strict",
    column: str = COLUMN,
    part: Part | None = None,
) -> Iterator[list[str]]:
    """Tokenize a byte stream, yielding a list of the completed words after each chunk.

    Raises BadEncoding, WordTooLong or BadRecord for bad input, and ValueError for an unknown
    tokenizer.
    """
    kind = tokenizer(name)
    if kind.is_csv:
        for values in ColumnReader(column, part).read(valid_stream(pieces, errors)):
            if values:
                yield _composed(b" ".join(values).decode().split(" "))
        return

    stream = kind.start()
    for text in decode_stream(pieces, errors):
        yield stream.feed(text)
    yield stream.finish()
