"""Explain why a run of lab 5 failed, by working out which files each replica has."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from cgroups.common.wording import plural, sentence
from faultline.grader.causes import located_exception
from faultline.grader.miscounts import (
    Expected,
    Wrong,
    add_up,
    list_files,
    tokenizer_difference,
    word_rule,
)
from faultline.grader.sandbox.sandbox_messages import Outcome
from provision.reporting.formats import format_list, format_times

TWICE = (
    "A server must recognize a file that it already has, whichever worker or repair sends it "
    "again. It must record the file in the same atomic step that adds its counts."
)
ONCE_PER_SERVER = (
    "This happens if each server has its own counter and repair adds the counters up, because "
    "every server received the same files."
)
LOST = (
    "A file must be acknowledged only after a server has stored its counts, and must not be marked "
    "as done in an earlier step."
)
MAXIMUM = (
    "This happens if repair takes the maximum of each word's counts, which discards what the other "
    "side of a partition added."
)
HALF_WRITTEN = "Check that a file's counts are stored completely, and in one atomic step."


def markers(expected: Expected) -> dict[str, tuple[str, int]]:
    """Choose a word that identifies each file, and return {file: (word, count)}.

    Files without a word of their own are left out. Long lowercase words are preferred, because a
    tokenizing mistake is least likely to change their counts.
    """
    spread = Counter(word for words in expected.values() for word in words)
    found = {}
    for name, words in expected.items():
        if own := [word for word in words if spread[word] == 1]:
            word = min(own, key=lambda word: (word.lower().split() != [word], -len(word), word))
            found[name] = (word, words[word])
    return found


def is_unrecognizable(expected: Expected, outcome: Outcome) -> bool:
    """Return whether the replicas have counts, but not the marker of any file."""
    words = {word for counts in outcome.replicas.values() for word in counts}
    return bool(words) and words.isdisjoint(word for word, _ in markers(expected).values())


def cause(expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong], *, is_own: bool) -> str:
    """Return an explanation of why a run failed. ``wrong`` holds the wrong counts on each host.

    If ``is_own`` is true, they were compared with the submission's own fault-free result.
    """
    if raised := located_exception(outcome):  # a failed call's message ends with the same exception
        ended = outcome.ended.replace(f": {raised.partition(': ')[2]}", "").rstrip(".")
    else:
        ended = outcome.ended
    causes = [outcome.library_error, raised, ended]
    causes += [f"The sandbox blocked an attempt {what}." for what in outcome.refused]
    if any(wrong.values()):
        files = _files(expected, outcome, wrong)
        causes += files or _words(expected, outcome, wrong, is_own=is_own)
    return " ".join(map(sentence, filter(None, causes)))


def _files(expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong]) -> list[str]:
    """Describe the files that were added twice or, failing that, the ones that are missing."""
    marker = markers(expected)
    #: The files with the same mistake, by how often they were added and on which hosts.
    groups: defaultdict[tuple[int, tuple[str, ...]], list[str]] = defaultdict(list)
    for name in outcome.added:
        word, count = marker[name]
        times = {host: found.get(word, 0) // count for host, found in outcome.replicas.items()}
        for number in set(times.values()) - {1}:
            groups[number, tuple(host for host in times if times[host] == number)].append(name)
    everywhere = tuple(outcome.replicas)
    if extra := sorted((key for key in groups if key[0] > 1), reverse=True):
        facts = [
            f"the counts of {list_files(groups[number, hosts])} were added {format_times(number)} "
            f"on {format_list(hosts)}"
            for number, hosts in extra
        ]
        is_tripled = groups.get((len(everywhere), extra[0][1])) == outcome.added
        advice = [ONCE_PER_SERVER if is_tripled else TWICE]
    elif lost := groups.get((0, everywhere)):
        if is_unrecognizable(expected, outcome):
            return _tokenizer(expected, outcome, wrong)
        facts = [f"no server had the counts of {list_files(lost)}"]
        advice = [LOST]
    elif groups:
        facts = [
            f"{format_list(hosts)} {'was' if len(hosts) == 1 else 'were'} missing the counts of "
            f"{list_files(names)}"
            for (_, hosts), names in groups.items()
        ]
        advice = outcome.unmet
    else:
        return []
    return [f"{outcome.stage}, {'; '.join(facts[:3])}", *advice]


def _words(
    expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong], *, is_own: bool
) -> list[str]:
    """Describe wrong counts on replicas that appear to have every file exactly once."""
    host = max(wrong, key=lambda host: len(wrong[host]))
    if not is_own and (other := _tokenizer(expected, outcome, wrong)):
        return other
    high = sum(found > right for right, found in wrong[host].values())
    low = len(wrong[host]) - high
    spread = Counter(word for name in outcome.added for word in expected[name])
    if not high and all(spread[word] > 1 for word in wrong[host]):
        return [
            f"{outcome.stage}, {host} had part of every file, but its counts were too low for "
            f"{plural(low, 'word')}, all of which occur in several files",
            MAXIMUM,
        ]
    return [
        f"{outcome.stage}, the counts on {host} were too high for {plural(high, 'word')} and too "
        f"low for {plural(low, 'word')}",
        HALF_WRITTEN,
    ]


def _tokenizer(expected: Expected, outcome: Outcome, wrong: Mapping[str, Wrong]) -> list[str]:
    host = max(wrong, key=lambda host: len(wrong[host]))
    total = add_up(expected, outcome.added)
    other = tokenizer_difference(total, outcome.replicas[host], wrong[host])
    return [other, word_rule(expected)] if other else []
