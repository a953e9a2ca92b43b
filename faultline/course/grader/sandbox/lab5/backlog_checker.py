"""Find the mistakes in the servers' counts at the end of the "backlog" test."""

from __future__ import annotations

from collections import ChainMap, Counter
from collections.abc import Mapping, Sequence
from itertools import product

from faultline.course.grader.sandbox.lab5.cluster import ReplicaCounts
from faultline.course.grader.sandbox.lab5.replica_checks import are_equal
from faultline.course.grader.sandbox.largest_job import JobFile
from faultline.course.lab_contract import MAX_DISTINCT_WORDS
from faultline_common.wording import plural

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


class BacklogChecker:
    """Compares replicas with the files, and describes the first kind of mistake that it finds."""

    def __init__(self, files: Sequence[JobFile]) -> None:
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

    def _missing_files(self, counts: Mapping[str, int]) -> list[JobFile]:
        return [file for file in self._small_files if file.words_missing_from(counts)]

    def _describe(self, files: Sequence[JobFile]) -> str:
        return f"{len(files):,} of the {self._file_count:,} files, such as {files[0].path.name}"


def _all_have_unusual_names(files: Sequence[JobFile]) -> bool:
    return all(file.has_unusual_name for file in files)


def _describe_words(word_count: int, file: JobFile) -> str:
    return f"{word_count:,} of the {MAX_DISTINCT_WORDS:,} distinct words in {file.path.name}"
