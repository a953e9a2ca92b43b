"""Generate the input of the "backlog" test, and find the mistakes in a server's counts of it.

The files are as many and as large as the lab allows. Their words are plain lowercase letters with
single spaces in between, so that a tokenizing mistake does not change the counts.
"""

from __future__ import annotations

from collections import ChainMap, Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count, islice, product
from pathlib import Path

from faultline.course.grader.sandbox.lab5.cluster import ReplicaCounts
from faultline.course.grader.sandbox.lab5.replica_checks import are_equal
from faultline.course.lab_contract import MAX_DISTINCT_WORDS, MAX_FILES
from faultline_common.wording import plural

FOLDER = Path("/backlog")
#: How many of the files come from the side of the partition that has few.
FEW_FILES = 20
#: How many words the small files have in common. Each file has one of them.
SHARED_WORDS = 50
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

CHECK_STORAGE = (
    "Check that no key has a size limit, and that get_counts() reads every page of a SCAN or range."
)
CHECK_REPAIR = (
    "One repair must copy every missing file, however many there are. Check for a log that keeps "
    "only its latest entries, and for a SCAN or range of which only the first page is read."
)
CHECK_PATHS = (
    "All of these files have unusual characters in their names. A path can contain any character, "
    "so check how IDs and keys are split or matched."
)
CHECK_LARGE_FILES = (
    "Check for a limit on the number of words that are written, copied or read at once. Lua's "
    "unpack() fails above about 8,000 values, and a script that fails keeps its earlier writes."
)
CHECK_DUPLICATES = (
    "A server must recognize every file that it already has, however many others came after it. "
    "SCAN may also return the same item twice."
)


@dataclass(frozen=True)
class BacklogFile:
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


def generate(busy_host: str, quiet_host: str, suffix: str) -> list[BacklogFile]:
    """Write the files, and return them in the order in which to add them.

    Nearly all of them are for ``busy_host``. The last file of each host is large.
    """
    vocabulary = map("".join, product(LETTERS, repeat=WORD_LENGTH))
    shared_words = list(islice(vocabulary, SHARED_WORDS))

    files = []
    for host, file_count in ((busy_host, MAX_FILES - FEW_FILES), (quiet_host, FEW_FILES)):
        separators = iter(UNUSUAL_CHARACTERS)
        for number in range(1, file_count):
            separator = next(separators, "-")
            path = FOLDER / f"{host}{separator}{number:04}{suffix}"
            shared_word = shared_words[number % SHARED_WORDS]
            files.append(BacklogFile(path, host, [next(vocabulary)], [shared_word]))

        many_words = list(islice(vocabulary, MAX_DISTINCT_WORDS - len(PADDING)))
        files.append(BacklogFile(FOLDER / f"{host}-large{suffix}", host, many_words))

    _write(files)
    return files


def _write(files: Sequence[BacklogFile]) -> None:
    FOLDER.mkdir()
    tweet_ids = count(1)
    for file in files:
        lines = list(file.lines())
        if file.path.suffix == ".csv":
            rows = [CSV_ROW.format(id=next(tweet_ids), text=line) for line in lines]
            lines = [CSV_HEADER, *rows]
        file.path.write_text("".join(f"{line}\n" for line in lines))


class BacklogChecker:
    """Compares replicas with the files, and describes the first kind of mistake that it finds."""

    def __init__(self, files: Sequence[BacklogFile]) -> None:
        self._file_count = len(files)
        self._small_files = [file for file in files if not file.is_large]
        self._large_files = [file for file in files if file.is_large]
        self._expected = Counter(word for file in files for word in file.words)

    def is_unrecognizable(self, replicas: ReplicaCounts) -> bool:
        """Return whether the replicas have counts, but not for any word that we know."""
        on_any_server = ChainMap(*replicas.values())
        return bool(on_any_server) and self._expected.keys().isdisjoint(on_any_server)

    def find_loss(self, replicas: ReplicaCounts) -> str:
        """Describe the counts that no server has, or return "" if there are none."""
        on_any_server = ChainMap(*replicas.values())
        if lost := self._missing_files(on_any_server):
            advice = CHECK_PATHS if _all_have_unusual_names(lost) else CHECK_STORAGE
            return f"no server had the counts of {self._describe(lost)}. {advice}"

        for file in self._large_files:
            if lost_words := file.words_missing_from(on_any_server):
                words = _describe_words(lost_words, file)
                return f"{words} were not on any server. {CHECK_LARGE_FILES}"
        return ""

    def find_mistake(self, replicas: ReplicaCounts) -> str:
        """Describe how the replicas are wrong, or return "" if every word is right on them all."""
        return (
            self._find_excess(replicas)
            or self._find_missing_files(replicas)
            or self._find_missing_words(replicas)
            or self._find_other_difference(replicas)
        )

    def _find_excess(self, replicas: ReplicaCounts) -> str:
        for host, counts in replicas.items():
            too_high = sum(counts.get(word, 0) > right for word, right in self._expected.items())
            if too_high:
                words = plural(too_high, "word")
                return f"the counts on {host} were too high for {words}. {CHECK_DUPLICATES}"
        return ""

    def _find_missing_files(self, replicas: ReplicaCounts) -> str:
        gaps = []
        all_missing = []
        for host, counts in replicas.items():
            if missing := self._missing_files(counts):
                gaps.append(f"{host} was missing {self._describe(missing)}")
                all_missing += missing
        if not gaps:
            return ""

        advice = CHECK_PATHS if _all_have_unusual_names(all_missing) else CHECK_REPAIR
        return f"{'; '.join(gaps)}. {advice}"

    def _find_missing_words(self, replicas: ReplicaCounts) -> str:
        for file, (host, counts) in product(self._large_files, replicas.items()):
            if missing_words := file.words_missing_from(counts):
                words = _describe_words(missing_words, file)
                return f"{host} was missing {words}. {CHECK_LARGE_FILES}"
        return ""

    def _find_other_difference(self, replicas: ReplicaCounts) -> str:
        for host, counts in replicas.items():
            too_low = sum(counts.get(word, 0) < right for word, right in self._expected.items())
            if too_low:
                return (
                    f"{host} had part of every file, but its counts were too low for "
                    f"{plural(too_low, 'word')}. Check that a repair copies each file completely, "
                    "and adds its counts to those of the other files."
                )
        return "" if are_equal(replicas) else "the servers' counts still differed."

    def _missing_files(self, counts: Mapping[str, int]) -> list[BacklogFile]:
        return [file for file in self._small_files if file.words_missing_from(counts)]

    def _describe(self, files: Sequence[BacklogFile]) -> str:
        return f"{len(files):,} of the {self._file_count:,} files, such as {files[0].path.name}"


def _all_have_unusual_names(files: Sequence[BacklogFile]) -> bool:
    return all(file.has_unusual_name for file in files)


def _describe_words(word_count: int, file: BacklogFile) -> str:
    return f"{word_count:,} of the {MAX_DISTINCT_WORDS:,} distinct words in {file.path.name}"
