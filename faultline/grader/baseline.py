"""Use a submission's own fault-free result as the baseline for the fault tests.

This lets a submission pass those tests even if it tokenizes text differently. A baseline is only
accepted if it includes words from every input file.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from cgroups.common.wording import sentence
from faultline.grader.judge import CORRECT, RunVerdict, judge
from faultline.grader.miscounts import Expected, list_files
from faultline.grader.replica_causes import is_unrecognizable
from faultline.grader.sandbox.sandbox_messages import NO_FAULTS, Outcome

MAY_STALL = (
    "The server may be to blame, because Valkey 9 can leave a pipeline or transaction unanswered "
    "after the grader pauses writes. Put Redis first on your PATH and grade again."
)
UNRECOGNIZABLE = (
    "This test could not be graded, because the submission changes or omits the words by which the "
    "grader recognizes each file. Fix the words test first."
)


class Run(Protocol):
    def __call__(self, *, doubled: bool) -> Outcome:
        """Run the submission without faults. See `Task` for the meaning of ``doubled``."""


@dataclass(frozen=True)
class Baseline:
    """The result of running a submission without faults.

    - ``words``: the verdict for the "words" test.
    - ``counts``: the submission's counts, if they differ from the serial count.
    - ``defect``: why the counts cannot be used as a baseline.
    - ``unseen``: why the grader could not get the complete counts.
    """

    words: RunVerdict
    counts: Mapping[str, int] | None = None
    defect: str = ""
    unseen: str = ""


class BaselineChecker:
    """Checks one submission's runs and caches its fault-free baseline. Thread-safe."""

    def __init__(self) -> None:
        self._found: Baseline | None = None
        self._lock = threading.Lock()

    def judge(
        self, expected: Expected, fault: str, outcome: Outcome, run: Run
    ) -> tuple[RunVerdict, RunVerdict]:
        """Return two verdicts: one for the run, and one for the "words" test.

        The "words" test checks that the submission counts correctly without faults. The first time
        a fault test produces wrong counts, the ``run`` callback is called once or twice to obtain
        fault-free counts for comparison.

        A mistake in `MyRedis.top()` fails only the "words" test, so that it is penalized once.
        """
        verdict, words = self._judge_counts(expected, fault, outcome, run)
        # Only fault tests pause writes, and a stall cannot make a correct submission count twice.
        is_high = any(found > right for right, found in verdict.words.values())
        if verdict.result == "wrong" and outcome.may_stall and not (fault in NO_FAULTS or is_high):
            verdict = replace(verdict, result="unknown", cause=f"{verdict.cause} {MAY_STALL}")
        if outcome.top_error and (outcome.counts or outcome.stage):
            cause = f"{words.cause} {sentence(outcome.top_error)}".strip()
            words = replace(words, result="wrong", cause=cause)
        return verdict, words

    def _judge_counts(
        self, expected: Expected, fault: str, outcome: Outcome, run: Run
    ) -> tuple[RunVerdict, RunVerdict]:
        verdict = judge(expected, outcome)
        words = _words(outcome, verdict)
        if words.correct:
            self._found = self._found or Baseline(CORRECT)
        if fault in NO_FAULTS or words.result != "wrong":
            return verdict, words
        with self._lock:
            found = self._found = self._found or _measure_baseline(expected, run)
        if found.words.result == "wrong" and is_unrecognizable(expected, outcome):
            verdict = RunVerdict("unknown", 0, {}, UNRECOGNIZABLE)
        elif found.unseen:
            # Without a baseline, fail the run only for problems that do not depend on the counts.
            if not (verdict := judge(expected, outcome, outcome.counts)).correct:
                return (verdict if outcome.complete else judge(expected, outcome)), found.words
            cause = f"The fault-free baseline could not be measured. {found.unseen}"
            verdict = RunVerdict("unknown", 0, {}, cause)
        elif found.counts:
            verdict = judge(expected, outcome, found.counts)
        elif found.defect:
            verdict = replace(
                verdict, cause=f"{verdict.cause} Even without faults, {found.defect}."
            )
        return verdict, found.words


def _words(outcome: Outcome, verdict: RunVerdict) -> RunVerdict:
    """Return a verdict based only on a run's counts, ignoring any other problems."""
    if not verdict.wrong and outcome.complete:
        return CORRECT
    # If a test of lab 5 fails early, the replicas may not have been read at all.
    is_wrong = verdict.wrong or (outcome.stage and verdict.result == "wrong")
    return verdict if is_wrong else replace(verdict, result="unknown")


def _measure_baseline(expected: Expected, run: Run) -> Baseline:
    first = run(doubled=False)
    words = _words(first, judge(expected, first))
    if _is_cut_short(first) and not words.correct:
        return Baseline(words, unseen=first.ended)
    if words.correct or not first.complete:
        return Baseline(words)
    if first.stage:  # a test of lab 5 completes only if it finds every file exactly once
        return Baseline(words, first.counts)
    return _check_coverage(expected, run, first, words)


def _check_coverage(expected: Expected, run: Run, first: Outcome, words: RunVerdict) -> Baseline:
    """Accept a submission's own counts as its baseline only if they cover every input file."""
    if undercounted := _undercounted_files(expected, first.counts):
        return Baseline(words, defect=f"every word in {list_files(undercounted)} is undercounted")
    # If the submission skips files by name or position, this run will skip different content.
    if _is_cut_short(second := run(doubled=True)):
        return Baseline(words, unseen=second.ended)
    if second.counts != {word: 2 * number for word, number in first.counts.items()}:
        return Baseline(
            words, defect="the counts do not double when the input files are duplicated"
        )
    return Baseline(words, first.counts)


def _is_cut_short(outcome: Outcome) -> bool:
    return outcome.grader_failed or (outcome.at_work and bool(outcome.counts or outcome.stage))


def _undercounted_files(expected: Expected, counts: Mapping[str, int]) -> list[str]:
    """Return the files that a submission appears to have skipped.

    A file is considered skipped if the count for every word in it is too low, even after ignoring
    case and punctuation.
    """
    undercounted = [name for name, words in expected.items() if words]
    forms: tuple[Callable[[str], str], ...] = (str, lambda word: re.sub(r"\W", "", word).lower())
    for form in forms:
        surplus: Counter[str] = Counter()
        for word, number in counts.items():
            surplus[form(word)] += number
        for words in expected.values() if undercounted else ():
            for word, number in words.items():
                surplus[form(word)] -= number
        undercounted = [
            name for name in undercounted if all(surplus[form(w)] < 0 for w in expected[name])
        ]
    return undercounted
