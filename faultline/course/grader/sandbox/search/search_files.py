"""The input files of the search.

Each starts with "the", a word of its own, and "the" again. A wrong count therefore shows which file
was lost or counted twice.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import product

#: The word that occurs twice in every file.
SHARED_WORD = "the"


@dataclass(frozen=True)
class InputFile:
    """A file's path without the suffix, the word that identifies it, and how to make it large."""

    stem: str
    marker: str
    filler: str = ""

    @property
    def text(self) -> str:
        return f"{SHARED_WORD} {self.marker} {SHARED_WORD} {self.filler}".strip()

    def contents(self, suffix: str) -> str:
        """Return the text as a table of one tweet if ``suffix`` is ".csv", or else as it is."""
        if suffix != ".csv":
            return self.text
        return f"tweet_id,author_id,inbound,created_at,text\n1,1,True,,{self.text}\n"


def _all_words(letters: str, length: int) -> list[str]:
    return ["".join(word) for word in product(letters, repeat=length)]


#: The files, by their names in a schedule. "twin" has the same base name and text as "a".
FILES = {
    "a": InputFile("a", "ant"),
    "b": InputFile("b", "bee"),
    "c": InputFile("c", "cat"),
    "d": InputFile("d", "dog"),
    "twin": InputFile("old/a", "ant"),
    "big": InputFile("big", "elk", " ".join(_all_words("klmnopqrstu", 3))),
}
#: The files that the client adds in the labs that have a single server.
CLIENT_FILES = ("a", "b")


@dataclass(frozen=True)
class AddedFile:
    """A file that was added to the stream on ``host``."""

    host: str
    path: str
    source: InputFile
