"""The input files of the search.

Each starts with "the", a word of its own, and "the" again. A wrong count therefore shows which file
was lost or counted twice.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from itertools import islice, product
from string import ascii_lowercase

from faultline.course.lab_contract import MAX_DISTINCT_WORDS

#: The word that occurs twice in every file.
SHARED_WORD = "the"
#: The start of every word that only serves to make a file large, so that it can be recognized.
FILLER_PREFIX = "zzfill"
#: The filler in "big", which is small enough for a kill at every step of any design.
BIG_FILLER_WORDS = 1331
#: The most words in one tweet. Python's csv module rejects a field of more than 131,072 characters.
WORDS_PER_TWEET = 2000
CSV_HEADER = "tweet_id,author_id,inbound,created_at,text"


@dataclass(frozen=True)
class InputFile:
    """A file's path without the suffix, the word that identifies it, and its filler's size."""

    stem: str
    marker: str
    filler_words: int = 0

    @cached_property
    def text(self) -> str:
        endings = islice(product(ascii_lowercase, repeat=4), self.filler_words)
        # The words are out of order, in case only some of the submission's code sorts them.
        filler = [FILLER_PREFIX + "".join(reversed(ending)) for ending in endings]
        return " ".join([SHARED_WORD, self.marker, SHARED_WORD, *filler])

    def contents(self, suffix: str) -> str:
        """Return the text as a table of tweets if ``suffix`` is ".csv", or else as it is."""
        if suffix != ".csv":
            return self.text

        words = self.text.split()
        rows = [CSV_HEADER]
        for tweet_id, start in enumerate(range(0, len(words), WORDS_PER_TWEET), 1):
            tweet = " ".join(words[start : start + WORDS_PER_TWEET])
            rows.append(f"{tweet_id},1,True,,{tweet}")
        return "\n".join(rows) + "\n"


#: The files, by their names in a schedule. "twin" has the same base name and text as "a".
FILES = {
    "a": InputFile("a", "ant"),
    "b": InputFile("b", "bee"),
    "c": InputFile("c", "cat"),
    "d": InputFile("d", "dog"),
    "twin": InputFile("old/a", "ant"),
    "big": InputFile("big", "elk", BIG_FILLER_WORDS),
    "huge": InputFile("huge", "fox", MAX_DISTINCT_WORDS - len((SHARED_WORD, "fox"))),
}
#: The files that the client adds in the labs that have a single server.
CLIENT_FILES = ("a", "b")


@dataclass(frozen=True)
class AddedFile:
    """A file that was added to the stream on ``host``."""

    host: str
    path: str
    source: InputFile
