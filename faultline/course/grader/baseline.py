"""Keep a tokenizing mistake from failing every test.

The fault tests use a submission's own fault-free result as their baseline. This lets a submission
pass those tests even if it tokenizes text differently. A baseline is only accepted if it includes
words from every input file.
"""

from __future__ import annotations

import re
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple, Protocol

from faultline.course.grader.judge import (
    CORRECT,
    RunVerdict,
    judge,
    judge_words,
    with_top_error,
    words_verdict,
)
from faultline.course.grader.replica_causes import is_unrecognizable
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, SEARCH, LabTest
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.solution.miscounts import Expected, list_files, too_high

MAY_STALL = (
    "The server may be to blame, because Valkey 9 can leave a pipeline or transaction unanswered "
    "after the grader pauses writes. Put Redis first on your PATH and grade again."
)
MISCOUNTS_ANYWAY = "A tokenizing mistake may be to blame, so fix the words test first."
CHECK_SIZES = (
    "If only this test fails, check for a limit on the number of files or words, such as MAXLEN. "
    "Two of its files also have the same name and text, and two have no words."
)
UNRECOGNIZABLE = (
    "This test could not be graded, because the submission changes or omits the words by which the "
    "grader recognizes each file. Fix the words test first."
)


class RunWithoutFaults(Protocol):
    def __call__(self, *, doubled: bool) -> Outcome:
        """Run the submission without faults. See `Task` for the meaning of ``doubled``."""


class Verdicts(NamedTuple):
    """The verdict on a run, and the verdict for the "words" test unless the run has no bearing."""

    run: RunVerdict
    words: RunVerdict | None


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
        self._baseline: Baseline | None = None
        self._lock = threading.Lock()

    def judge(
        self,
        expected: Expected,
        fault: str,
        outcome: Outcome,
        run: RunWithoutFaults,
        own_files: Expected | None = None,
    ) -> Verdicts:
        """Return the verdicts for a run of the test ``fault``.

        ``expected`` has the counts of --data. If the run counted other files, ``own_files`` has
        their counts.

        The "words" test checks that the submission counts correctly without faults. The first time
        a fault test produces wrong counts, the ``run`` callback is called once or twice to obtain
        fault-free counts for comparison.

        A mistake in `MyRedis.top()` fails only the "words" test, so that it is penalized once.
        """
        test = LAB_TESTS[fault]
        verdict = judge(own_files or expected, outcome)
        if test.name == SEARCH:
            return Verdicts(verdict, words=None)

        if test.has_own_files:  # they do not show how the submission tokenizes --data
            words = self._words_without_faults(expected, run)
            if test.is_at_scale and outcome.complete:
                verdict = _explain_at_scale(verdict, words)
        else:
            words = self._note_words(outcome, verdict)
            if test.injects_faults and words.result == "wrong":
                baseline = self._measured_baseline(expected, run)
                verdict = _judge_against(baseline, expected, outcome, verdict)
                words = baseline.words
            words = with_top_error(words, outcome)

        if _server_may_explain(test, outcome, verdict):
            verdict = verdict.excused(MAY_STALL)
        return Verdicts(verdict, words)

    def _note_words(self, outcome: Outcome, verdict: RunVerdict) -> RunVerdict:
        """Return the verdict on a run's counts. If they are exact, no baseline is needed."""
        words = words_verdict(outcome, verdict)
        if words.correct and not self._baseline:
            self._baseline = Baseline(CORRECT)
        return words

    def _words_without_faults(self, expected: Expected, run: RunWithoutFaults) -> RunVerdict:
        if self._baseline:
            return self._baseline.words

        outcome = run(doubled=False)
        words = self._note_words(outcome, judge(expected, outcome))
        return with_top_error(words, outcome)

    def _measured_baseline(self, expected: Expected, run: RunWithoutFaults) -> Baseline:
        with self._lock:
            if not self._baseline:
                self._baseline = _measure_baseline(expected, run)
            return self._baseline


def _explain_at_scale(verdict: RunVerdict, words: RunVerdict) -> RunVerdict:
    """Add the likely reason why a submission miscounted the files of largest_job.py."""
    if verdict.result != "wrong" or not verdict.wrong:
        return verdict
    if words.wrong:
        return verdict.excused(MISCOUNTS_ANYWAY)
    return replace(verdict, cause=f"{verdict.cause} {CHECK_SIZES}")


def _server_may_explain(test: LabTest, outcome: Outcome, verdict: RunVerdict) -> bool:
    """Return whether a server that stalled a pipeline could have caused a failure."""
    if verdict.result != "wrong" or not outcome.may_stall:
        return False

    # Only fault tests pause writes, and a stall cannot make a correct submission count twice.
    return test.injects_faults and not too_high(verdict.words)


def _judge_against(
    baseline: Baseline, expected: Expected, outcome: Outcome, serial_verdict: RunVerdict
) -> RunVerdict:
    """Judge a run again, after comparing it with the serial count gave ``serial_verdict``."""
    if baseline.words.result == "wrong" and is_unrecognizable(expected, outcome):
        return RunVerdict.unknown(UNRECOGNIZABLE)

    if baseline.unseen:
        # Without a baseline, fail the run only for problems that do not depend on the counts.
        ignoring_counts = judge(expected, outcome, outcome.counts)
        if ignoring_counts.correct:
            reason = f"The fault-free baseline could not be measured. {baseline.unseen}"
            return RunVerdict.unknown(reason)
        return ignoring_counts if outcome.complete else serial_verdict

    if baseline.counts:
        return judge(expected, outcome, baseline.counts)
    if baseline.defect:
        reason = f"{serial_verdict.cause} Even without faults, {baseline.defect}."
        return replace(serial_verdict, cause=reason)
    return serial_verdict


def _measure_baseline(expected: Expected, run: RunWithoutFaults) -> Baseline:
    outcome = run(doubled=False)
    words = judge_words(expected, outcome)
    if words.correct:
        return Baseline(words)
    if _is_cut_short(outcome):
        return Baseline(words, unseen=outcome.ended)
    if not outcome.complete:
        return Baseline(words)

    if outcome.ran_on_hosts:  # a test of lab 5 completes only if it finds every file exactly once
        return Baseline(words, outcome.counts)
    return _check_coverage(expected, run, outcome.counts, words)


def _check_coverage(
    expected: Expected, run: RunWithoutFaults, counts: Mapping[str, int], words: RunVerdict
) -> Baseline:
    """Accept a submission's own counts as its baseline only if they cover every input file."""
    if undercounted := _undercounted_files(expected, counts):
        return Baseline(words, defect=f"every word in {list_files(undercounted)} is undercounted")

    # If the submission skips files by name or position, this run will skip different content.
    doubled = run(doubled=True)
    if _is_cut_short(doubled):
        return Baseline(words, unseen=doubled.ended)
    if doubled.counts != {word: 2 * count for word, count in counts.items()}:
        defect = "the counts do not double when the input files are duplicated"
        return Baseline(words, defect=defect)
    return Baseline(words, counts)


def _is_cut_short(outcome: Outcome) -> bool:
    """Return whether the grader failed, or stopped a submission that was still counting."""
    has_begun_counting = bool(outcome.counts) or outcome.ran_on_hosts
    return outcome.grader_failed or (outcome.at_work and has_begun_counting)


def _undercounted_files(expected: Expected, counts: Mapping[str, int]) -> list[str]:
    """Return the files that a submission appears to have skipped.

    A file is considered skipped if the count for every word in it is too low, even after ignoring
    case and punctuation.
    """
    suspects = [name for name, words in expected.items() if words]
    for normalize in (str, _without_case_or_punctuation):
        too_rare = _undercounted_words(expected, counts, normalize)
        suspects = [
            name for name in suspects if too_rare.issuperset(map(normalize, expected[name]))
        ]
        if not suspects:
            break
    return suspects


def _undercounted_words(
    expected: Expected, counts: Mapping[str, int], normalize: Callable[[str], str]
) -> set[str]:
    """Return the normalized words whose counts are too low."""
    surplus: Counter[str] = Counter()
    for word, count in counts.items():
        surplus[normalize(word)] += count
    for words in expected.values():
        for word, count in words.items():
            surplus[normalize(word)] -= count
    return {word for word, difference in surplus.items() if difference < 0}


def _without_case_or_punctuation(word: str) -> str:
    return re.sub(r"\W", "", word).lower()
