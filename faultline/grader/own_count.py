"""A submission's own count: the one that it finds without faults.

Whoever splits texts in another way may still survive all faults. So counts under faults are
compared with the own count, if that is a count of all files.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from faultline.grader.judge import CORRECT, RunVerdict, judge
from faultline.grader.miscounted import some
from faultline.grader.sandbox.task import NO_FAULTS, Outcome

Expected = Mapping[str, Counter[str]]


class Run(Protocol):
    def __call__(self, *, doubled: bool) -> Outcome:
        """Run the submission without faults; ``doubled`` is that of `Task`."""


@dataclass(frozen=True)
class Found:
    """The verdict on a submission's ``words``, and its own ``counts`` if they are other ones.

    ``lack`` says why they cannot be compared with; ``unseen``, why the grader did not see them all.
    """

    words: RunVerdict
    counts: Mapping[str, int] | None = None
    lack: str = ""
    unseen: str = ""


class OwnCount:
    """Judges the runs of one submission, which may come at the same time."""

    def __init__(self) -> None:
        self._found: Found | None = None
        self._lock = threading.Lock()

    def judge(
        self, expected: Expected, fault: str, outcome: Outcome, run: Run
    ) -> tuple[RunVerdict, RunVerdict]:
        """Return the verdict on a run, and that on the submission's words.

        It uses ``run`` once or twice, for the first run under a fault whose counts are wrong.
        """
        verdict = judge(expected, outcome)
        words = _words(outcome, verdict)
        if words.correct:
            self._found = self._found or Found(CORRECT)
        if fault in NO_FAULTS or words.result != "wrong":
            return verdict, words
        with self._lock:
            found = self._found = self._found or _find(expected, run)
        if found.unseen:
            # Only what is wrong whatever its own count is, is known to be wrong.
            if not (verdict := judge(expected, outcome, outcome.counts)).correct:
                return (verdict if outcome.complete else judge(expected, outcome)), found.words
            cause = f"The fault-free baseline could not be measured. {found.unseen}"
            verdict = RunVerdict("unknown", 0, {}, cause)
        elif found.counts:
            verdict = judge(expected, outcome, found.counts)
        elif found.lack:
            verdict = replace(verdict, cause=f"{verdict.cause} Even without faults, {found.lack}.")
        return verdict, found.words


def _words(outcome: Outcome, verdict: RunVerdict) -> RunVerdict:
    """Return the verdict on a run's counts alone."""
    if not verdict.wrong and outcome.complete:
        return CORRECT
    return verdict if verdict.wrong else replace(verdict, result="unknown")


def _find(expected: Expected, run: Run) -> Found:
    first = run(doubled=False)
    words = _words(first, judge(expected, first))
    if _is_cut_short(first) and not words.correct:
        return Found(words, unseen=first.ended)
    if words.correct or not first.complete:
        return Found(words)
    if lacking := _lacking(expected, first.counts):
        return Found(words, lack=f"every word in {some(lacking)} is undercounted")
    # A submission that skips files, by their names or places, now skips other ones.
    if _is_cut_short(second := run(doubled=True)):
        return Found(words, unseen=second.ended)
    if second.counts != {word: 2 * number for word, number in first.counts.items()}:
        return Found(words, lack="the counts do not double when the input files are duplicated")
    return Found(words, first.counts)


def _is_cut_short(outcome: Outcome) -> bool:
    return outcome.grader_failed or (outcome.at_work and bool(outcome.counts))


def _lacking(expected: Expected, counts: Mapping[str, int]) -> list[str]:
    """Return the files of which no word has its full count, as it is written or by its letters."""
    lacking = [name for name, words in expected.items() if words]
    forms: tuple[Callable[[str], str], ...] = (str, lambda word: re.sub(r"\W", "", word).lower())
    for form in forms:
        surplus: Counter[str] = Counter()
        for word, number in counts.items():
            surplus[form(word)] += number
        for words in expected.values() if lacking else ():
            for word, number in words.items():
                surplus[form(word)] -= number
        lacking = [name for name in lacking if all(surplus[form(w)] < 0 for w in expected[name])]
    return lacking
