"""Generate a job whose files are as many and as large as the labs allow.

Their words are plain lowercase letters with single spaces in between, so that a tokenizing mistake
does not change the counts.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count, islice, product
from pathlib import Path

from faultline.course.lab_contract import MAX_DISTINCT_WORDS, MAX_FILES

#: How many of the files come from the side of the partition that has few.
FEW_FILES = 20
#: How many words the small files have in common. Each file has one of them.
SHARED_WORDS = 50
#: Each host has a file with the same name and text, in which a count does not fit into 16 bits.
FREQUENT_WORD = "buzz"
REPEATS = 70_000
WORDS_PER_LINE = 20
#: The letters that words are made of. None of them ends a suffix that a stemmer would remove.
LETTERS = "bfhjkpqvwxz"
#: Long words make a large file's counts exceed a megabyte, at which a repair may start a new batch.
WORD_LENGTH = 36
#: Every line starts and ends with these words. We do not know their counts, because a submission
#: that reads tweets as plain text joins them to the neighboring columns.
PADDING = ("hello", "world")
#: The first files of each host have one of these in their name, because a submission that builds
#: an ID from a path may use it as a separator.
UNUSUAL_CHARACTERS = ":| ,;=#@'[*é"

CSV_HEADER = "tweet_id,author_id,inbound,created_at,text,response_tweet_id,in_response_to_tweet_id"
CSV_ROW = "{id},115712,True,Tue Oct 31 00:00:00 +0000 2017,{text},,"


@dataclass(frozen=True)
class JobFile:
    """A file that is added on ``host``. No other file has any of its ``unique_words``."""

    path: Path
    host: str
    unique_words: Sequence[str]
    shared_words: Sequence[str] = ()

    @property
    def is_large(self) -> bool:
        return len(self.unique_words) > 1

    @property
    def has_unusual_name(self) -> bool:
        return any(character in self.path.name for character in UNUSUAL_CHARACTERS)

    @property
    def words(self) -> list[str]:
        return [*self.unique_words, *self.shared_words]

    def lines(self) -> Iterator[str]:
        opening, closing = PADDING
        words = iter(self.words)
        while line := list(islice(words, WORDS_PER_LINE)):
            yield " ".join([opening, *line, closing])

    def words_missing_from(self, counts: Mapping[str, int]) -> int:
        return sum(word not in counts for word in self.unique_words)


def generate(folder: Path, busy_host: str, quiet_host: str, suffix: str) -> list[JobFile]:
    """Write the files into a directory for each host, and return them in the order to add them.

    Nearly all of them are for ``busy_host``. The last file of each host is large.
    """
    vocabulary = map("".join, product(LETTERS, repeat=WORD_LENGTH))
    shared_words = list(islice(vocabulary, SHARED_WORDS))

    files = []
    for host, file_count in ((busy_host, MAX_FILES - FEW_FILES), (quiet_host, FEW_FILES)):
        directory = folder / host
        many_words = list(islice(vocabulary, MAX_DISTINCT_WORDS - len(PADDING)))
        last_files = [
            JobFile(directory / f"without-words{suffix}", host, []),
            JobFile(directory / f"with-repeats{suffix}", host, [], [FREQUENT_WORD] * REPEATS),
            JobFile(directory / f"{host}-large{suffix}", host, many_words),
        ]

        separators = iter(UNUSUAL_CHARACTERS)
        for number in range(1, file_count - len(last_files) + 1):
            separator = next(separators, "-")
            path = directory / f"{host}{separator}{number:04}{suffix}"
            shared_word = shared_words[number % SHARED_WORDS]
            files.append(JobFile(path, host, [next(vocabulary)], [shared_word]))
        files += last_files

    _write(files)
    return files


def _write(files: Sequence[JobFile]) -> None:
    tweet_ids = count(1)
    for file in files:
        lines = list(file.lines())
        if file.path.suffix == ".csv":
            rows = [CSV_ROW.format(id=next(tweet_ids), text=line) for line in lines]
            lines = [CSV_HEADER, *rows]

        file.path.parent.mkdir(parents=True, exist_ok=True)
        file.path.write_text("".join(f"{line}\n" for line in lines))
