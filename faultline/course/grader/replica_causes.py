"""Explain why a run of lab 5 failed, by working out which files each replica has."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from faultline.course.grader.causes import (
    blocked_attempts,
    caught_errors,
    exception,
    located_exception,
    paragraph,
    too_high_and_low,
)
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.solution import miscounts
from faultline.course.solution.miscounts import (
    Expected,
    Miscount,
    Wrong,
    list_files,
    markers,
    too_high,
)
from faultline.course.solution.tokenizer_mistakes import tokenizer_difference, word_rule
from faultline_common.reporting.formats import format_list, format_times
from faultline_common.wording import plural

#: The most groups of miscounted files to describe.
MAX_FACTS = 3

# Advice for the mistakes that leave the replicas wrong.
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


def replica_cause(
    expected: Expected, outcome: Outcome, wrong_by_host: Mapping[str, Wrong], *, has_baseline: bool
) -> str:
    """Return an explanation of why a run of lab 5 failed.

    If ``has_baseline`` is true, the counts were compared with the submission's own fault-free
    result instead of the serial count.
    """
    raised = located_exception(outcome)
    ending = outcome.ended
    if raised:  # a failed call's message ends with the same exception
        ending = ending.replace(f": {exception(outcome.traceback)}", "").rstrip(".")

    causes = [outcome.library_error, raised, ending, *blocked_attempts(outcome)]
    if any(wrong_by_host.values()):
        causes += _wrong_replicas(expected, outcome, wrong_by_host, has_baseline=has_baseline)
    causes += caught_errors(outcome)
    return paragraph(causes)


def is_unrecognizable(expected: Expected, outcome: Outcome) -> bool:
    """Return whether the replicas have counts, but not the marker of any file."""
    words = {word for counts in outcome.replicas.values() for word in counts}
    return bool(words) and words.isdisjoint(marker for marker, _ in markers(expected).values())


def _wrong_replicas(
    expected: Expected, outcome: Outcome, wrong_by_host: Mapping[str, Wrong], *, has_baseline: bool
) -> list[str]:
    """Describe the most serious way in which the replicas are wrong, and what may cause it."""
    files_by_miscount = _miscounted_files(expected, outcome)
    if any(miscount.times > 1 for miscount in files_by_miscount):
        return _counted_repeatedly(outcome, files_by_miscount)

    worst_host = max(wrong_by_host, key=lambda host: len(wrong_by_host[host]))
    wrong = wrong_by_host[worst_host]
    lost_files = files_by_miscount.get(Miscount(times=0, hosts=tuple(outcome.replicas)))
    if lost_files and is_unrecognizable(expected, outcome):
        tokenizer_causes = _different_tokenizer(expected, outcome, worst_host, wrong)
        return tokenizer_causes or _wrong_words(expected, outcome, worst_host, wrong)
    if lost_files:
        return [f"{outcome.stage}, no server had the counts of {list_files(lost_files)}", LOST]
    if files_by_miscount:
        return _not_copied(outcome, files_by_miscount)

    if not has_baseline:
        tokenizer_causes = _different_tokenizer(expected, outcome, worst_host, wrong)
        if tokenizer_causes:
            return tokenizer_causes
    return _wrong_words(expected, outcome, worst_host, wrong)


def _miscounted_files(expected: Expected, outcome: Outcome) -> dict[Miscount, list[str]]:
    """Group the files that some replica did not count exactly once."""
    marker_by_file = markers(expected)
    added_markers = {name: marker_by_file[name] for name in outcome.added}
    return miscounts.group_by_miscount(added_markers, outcome.replicas)


def _counted_repeatedly(
    outcome: Outcome, files_by_miscount: Mapping[Miscount, list[str]]
) -> list[str]:
    """Describe the files that were counted more than once, starting with the worst."""
    repeats = sorted(
        (miscount for miscount in files_by_miscount if miscount.times > 1), reverse=True
    )
    facts = []
    for miscount in repeats:
        files = files_by_miscount[miscount]
        verb = "was" if len(files) == 1 else "were"
        times = format_times(miscount.times)
        facts.append(f"{list_files(files)} {verb} counted {times} on {format_list(miscount.hosts)}")

    once_per_server = Miscount(times=len(outcome.replicas), hosts=repeats[0].hosts)
    is_once_per_server = files_by_miscount.get(once_per_server) == outcome.added
    return [_at_stage(outcome, facts), ONCE_PER_SERVER if is_once_per_server else TWICE]


def _not_copied(outcome: Outcome, files_by_miscount: Mapping[Miscount, list[str]]) -> list[str]:
    """Describe the files that only some of the replicas have."""
    facts = []
    for miscount, files in files_by_miscount.items():
        hosts = format_list(miscount.hosts)
        verb = "was" if len(miscount.hosts) == 1 else "were"
        facts.append(f"{hosts} {verb} missing the counts of {list_files(files)}")
    return [_at_stage(outcome, facts), *outcome.unmet]


def _at_stage(outcome: Outcome, facts: Sequence[str]) -> str:
    return f"{outcome.stage}, {'; '.join(facts[:MAX_FACTS])}"


def _different_tokenizer(
    expected: Expected, outcome: Outcome, host: str, wrong: Wrong
) -> list[str]:
    """Describe the tokenizing mistake that explains a host's counts, if there is one."""
    total = miscounts.add_up(expected, outcome.added)
    difference = tokenizer_difference(total, outcome.replicas[host], wrong)
    return [difference, word_rule(expected)] if difference else []


def _wrong_words(expected: Expected, outcome: Outcome, host: str, wrong: Wrong) -> list[str]:
    """Describe wrong counts on a host that appears to have every file exactly once."""
    files_per_word = Counter(word for name in outcome.added for word in expected[name])
    if not too_high(wrong) and all(files_per_word[word] > 1 for word in wrong):
        return [
            f"{outcome.stage}, {host} had part of every file, but its counts were too low for "
            f"{plural(len(wrong), 'word')}, all of which occur in several files",
            MAXIMUM,
        ]
    return [f"{outcome.stage}, the counts on {host} were {too_high_and_low(wrong)}", HALF_WRITTEN]
