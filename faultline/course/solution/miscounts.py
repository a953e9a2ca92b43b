"""Compare a solution's counts with the correct ones, and find the files that it has miscounted."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from heapq import nsmallest
from typing import NamedTuple

from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

#: How many files or words a message names before it only counts the rest.
SHOWN = 5
#: How many of each file's rarest words to use in the least-squares fit.
FIT_WORDS_PER_FILE = 20
#: The most files to attempt the fit for.
MAX_FIT_FILES = 1000


class Marker(NamedTuple):
    """A word that identifies a file, because it occurs ``times`` times there and nowhere else."""

    word: str
    times: int


class Miscount(NamedTuple):
    """Some hosts counted a file this many times instead of once."""

    times: int
    hosts: tuple[str, ...]


#: The serial word counts of each input file.
Expected = Mapping[str, Counter[str]]
#: The expected and the actual count of each word whose count is wrong.
Wrong = Mapping[str, tuple[int, int]]


def add_up(expected: Expected, files: Iterable[str]) -> Counter[str]:
    """Return the combined counts of some of the input files."""
    total: Counter[str] = Counter()
    for name in files:
        total.update(expected[name])
    return total


def compare(total: Counter[str], counts: Mapping[str, int]) -> Wrong:
    """Return the words whose ``counts`` differ from the expected ``total``."""
    wrong = {}
    for word in total.keys() | counts.keys():
        actual = counts.get(word, 0)
        if actual != total[word]:
            wrong[word] = (total[word], actual)
    return wrong


def too_high(wrong: Wrong) -> int:
    """Return how many words have a count that is too high."""
    return sum(actual > expected for expected, actual in wrong.values())


def markers(expected: Expected) -> dict[str, Marker]:
    """Choose a word that identifies each file. Files that have no unique word are left out."""
    files_with_word = _count_files_with_each_word(expected)

    marker_by_file = {}
    for name, counts in expected.items():
        if unique_words := [word for word in counts if files_with_word[word] == 1]:
            word = _safest_word(unique_words)
            marker_by_file[name] = Marker(word, counts[word])
    return marker_by_file


def _safest_word(words: Sequence[str]) -> str:
    """Return the word whose count a tokenizing mistake is least likely to change.

    That is the longest one that has no capitals or whitespace.
    """
    plain_words = [word for word in words if word.lower().split() == [word]]
    return min(plain_words or words, key=lambda word: (-len(word), word))


def _count_files_with_each_word(expected: Expected) -> Counter[str]:
    return Counter(word for counts in expected.values() for word in counts)


def group_by_miscount(
    marker_by_file: Mapping[str, Marker], replicas: Mapping[str, Mapping[str, int]]
) -> dict[Miscount, list[str]]:
    """Group the files that, going by their markers, some replica did not count exactly once."""
    files_by_miscount: defaultdict[Miscount, list[str]] = defaultdict(list)
    for name, marker in marker_by_file.items():
        hosts_by_times: defaultdict[int, list[str]] = defaultdict(list)
        for host, counts in replicas.items():
            times_counted = counts.get(marker.word, 0) // marker.times
            hosts_by_times[times_counted].append(host)

        for times_counted, hosts in hosts_by_times.items():
            if times_counted != 1:
                files_by_miscount[Miscount(times_counted, tuple(hosts))].append(name)
    return dict(files_by_miscount)


def miscounted(expected: Expected, differences: Mapping[str, int]) -> list[str]:
    """Report the files that appear to have been skipped or counted more than once.

    ``differences`` has the amount by which each wrong count is too high. Return [] if the wrong
    counts cannot be explained by whole files.
    """
    if len(expected) > MAX_FIT_FILES:
        extra_times = _extra_times_by_marker(expected, differences)
    else:
        extra_times = _estimate_extra_times(expected, differences)
    if not _explains_every_difference(extra_times, expected, differences):
        return []

    causes = []
    if repeated := [name for name, times in extra_times.items() if times > 0]:
        causes.append(f"The submission counted {list_files(repeated)} more than once.")
    if skipped := [name for name, times in extra_times.items() if times < 0]:
        causes.append(f"The submission did not count {list_files(skipped)}.")
    return causes


def _extra_times_by_marker(expected: Expected, differences: Mapping[str, int]) -> dict[str, int]:
    """Return how many extra times each file that has a marker was counted."""
    return {
        name: differences.get(marker.word, 0) // marker.times
        for name, marker in markers(expected).items()
    }


def _estimate_extra_times(expected: Expected, differences: Mapping[str, int]) -> dict[str, int]:
    """Estimate how many extra times each file was counted. A skipped file gets -1.

    This is a least-squares fit with one equation for each word. It only uses the words that occur
    in the fewest files, because they tell the files apart best.
    """
    import numpy as np  # noqa: PLC0415 - installed with pandas, which is optional

    files_with_word = _count_files_with_each_word(expected)
    rare_words: set[str] = set()
    for counts in expected.values():
        rarest = nsmallest(
            FIT_WORDS_PER_FILE, counts, key=lambda word: (files_with_word[word], word)
        )
        rare_words.update(rarest)

    occurrences = [[counts.get(word, 0) for counts in expected.values()] for word in rare_words]
    surpluses = [differences.get(word, 0) for word in rare_words]
    estimates, *_ = np.linalg.lstsq(np.array(occurrences, float), np.array(surpluses, float))
    return {name: round(estimate) for name, estimate in zip(expected, estimates, strict=True)}


def _explains_every_difference(
    extra_times: Mapping[str, int], expected: Expected, differences: Mapping[str, int]
) -> bool:
    """Return True if the repeated and skipped files account for exactly these differences."""
    unexplained = Counter(differences)
    for name, times in extra_times.items():
        if times == 0:
            continue
        for word, count in expected[name].items():
            unexplained[word] -= times * count
    return not any(unexplained.values())


def list_files(names: Sequence[str]) -> str:
    """Format a list of file names, showing the first few and a count of the rest."""
    shown = list(names[:SHOWN])
    if len(names) > SHOWN:
        shown.append(plural(len(names) - SHOWN, "other file"))
    return format_list(shown)
