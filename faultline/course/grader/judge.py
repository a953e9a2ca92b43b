"""Decide whether a run was correct by comparing its counts with the expected ones.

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
from typing import Literal, Protocol

from faultline.course.grader.causes import cause, is_unrecognizable, replica_cause
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, SEARCH
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.solution.miscounts import (
    SHOWN,
    Expected,
    Wrong,
    add_up,
    compare,
    list_files,
    too_high,
)
from faultline_common.wording import plural, sentence

Result = Literal["correct", "wrong", "unknown"]
#: The safety factor applied to the estimated run time when suggesting a --timeout.
TIMEOUT_MARGIN = 1.5
#: The machine counts as busy if a run loses this fraction of its time to other programs.
BUSY = 0.75
TOO_BUSY = "The machine was so busy that this may not be the submission's fault. Grade it again."
MAY_STALL = (
    "The server may be to blame, because Valkey 9 can leave a pipeline or transaction unanswered "
    "after the grader pauses writes. Put Redis first on your PATH and grade again."
)
UNRECOGNIZABLE = (
    "This test could not be graded, because the submission changes or omits the words by which the "
    "grader recognizes each file. Fix the words test first."
)


@dataclass(frozen=True)
class RunVerdict:
    """The verdict on a run.

    - ``result``: "correct", "wrong", or "unknown" if the run could not be fully checked.
    - ``wrong``: the number of words with a wrong count.
    - ``words``: the most frequent of those words, as {word: (expected, found)}.
    - ``cause``: an explanation, or "" if the run was correct.
    """

    result: Result
    wrong: int
    words: dict[str, tuple[int, int]]
    cause: str

    @property
    def correct(self) -> bool:
        return self.result == "correct"


CORRECT = RunVerdict("correct", 0, {}, "")


def judge(expected: Expected, outcome: Outcome, own: Mapping[str, int] | None = None) -> RunVerdict:
    """Check a run's outcome and return the verdict.

    ``expected`` maps each file name to its word counts. By default, the run must match the sum of
    these counts. If the submission's own fault-free counts are passed as ``own``, it must match
    those instead.
    """
    verdict = _judge(expected, outcome, own)
    if verdict.result == "wrong" and _load_may_explain(outcome, verdict):
        return replace(verdict, result="unknown", cause=f"{verdict.cause} {TOO_BUSY}")
    return verdict


def _load_may_explain(outcome: Outcome, verdict: RunVerdict) -> bool:
    """Return whether a correct submission could have failed in this way on so busy a machine."""
    has_bug = outcome.library_error or (outcome.traceback and "Timeout" not in outcome.traceback)
    is_unfinished = bool(outcome.ended or outcome.unmet)
    return outcome.busy >= BUSY and is_unfinished and not (too_high(verdict.words) or has_bug)


def _judge(expected: Expected, outcome: Outcome, own: Mapping[str, int] | None) -> RunVerdict:
    if outcome.grader_failed:
        return RunVerdict("unknown", 0, {}, outcome.ended)
    if outcome.search:
        return RunVerdict(outcome.search["result"], 0, {}, outcome.search["cause"])
    if outcome.stage:
        return _judge_replicas(expected, outcome, own if outcome.complete else None)
    total = add_up(expected, expected) if own is None else Counter(own)
    if not outcome.complete:  # the client prints the most frequent words only
        minimum = min(outcome.counts.values(), default=0)
        total = Counter({w: n for w, n in total.items() if n > minimum or w in outcome.counts})
    wrong = compare(total, outcome.counts)
    first = _most_frequent(wrong)
    if reason := _unknown(len(expected), outcome, wrong):
        return RunVerdict("unknown", len(wrong), first, reason)
    if not wrong and not outcome.ended and not outcome.unmet and outcome.counts:
        return CORRECT
    reason = cause(expected, total, outcome, wrong, is_own=own is not None)
    return RunVerdict("wrong", len(wrong), first, reason)


def _judge_replicas(
    expected: Expected, outcome: Outcome, own: Mapping[str, int] | None
) -> RunVerdict:
    """Check every word on every replica after a run of lab 5."""
    if outcome.at_work:
        advice = "The submission may still have been working. Try a longer --timeout."
        return RunVerdict("unknown", 0, {}, f"{outcome.ended} {advice}")
    total = add_up(expected, outcome.added) if own is None else Counter(own)
    wrong = {host: compare(total, counts) for host, counts in outcome.replicas.items()}
    worst = max(wrong.values(), key=len, default={})
    if worst or not outcome.complete:
        reason = replica_cause(expected, outcome, wrong, is_own=own is not None)
        return RunVerdict("wrong", len(worst), _most_frequent(worst), reason)
    return RunVerdict("unknown", 0, {}, reason) if (reason := _missed(outcome)) else CORRECT


def _most_frequent(wrong: Wrong) -> dict[str, tuple[int, int]]:
    return dict(sorted(wrong.items(), key=lambda item: (-item[1][0], item[0]))[:SHOWN])


def _unknown(files: int, outcome: Outcome, wrong: Wrong) -> str:
    """Explain why a run is inconclusive, or return "" if it has a definite result."""
    if outcome.unmet:
        return ""
    if outcome.ended:
        return _needs_time(files, outcome, wrong)
    if wrong or not outcome.counts:
        return ""
    if not outcome.complete:
        return (
            "The grader could not find the sorted set of counts, so it checked only the "
            f"{plural(len(outcome.counts), 'word')} that the client printed. No errors were found."
        )
    return _missed(outcome)


def _missed(outcome: Outcome) -> str:
    return f"The counts are correct, but {outcome.missed}." if outcome.missed else ""


def _needs_time(files: int, outcome: Outcome, wrong: Wrong) -> str:
    """Suggest a longer timeout if the run might pass with more time. Otherwise, return ""."""
    done = files - outcome.pending - outcome.unread
    # More time cannot fix a count that is already too high.
    is_final = too_high(wrong) or not (wrong or done)
    # The workers keep reclaiming the same files without ever finishing them.
    is_livelock = outcome.pending == files > outcome.workers and outcome.deliveries > 1
    if is_final or not outcome.at_work or _nobody_takes_over(outcome):
        return ""
    if is_livelock and not outcome.counts:
        return ""
    if done:
        seconds = max(10, round(TIMEOUT_MARGIN * outcome.seconds * files / done, -1))
        state = f"and had counted {done} of {files} files. Try --timeout {seconds:.0f}."
    else:
        state = "but had not acknowledged any files (XACK). Try a longer --timeout."
    return f"{sentence(outcome.ended)} The submission was still working {state}"


def _nobody_takes_over(outcome: Outcome) -> bool:
    """Return whether a worker was killed and no idle worker has tried to take over its file."""
    return (
        outcome.abandoned > 0
        and not outcome.unread
        and not outcome.claims
        and 0 < outcome.pending < outcome.workers + outcome.abandoned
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
    ) -> tuple[RunVerdict, RunVerdict | None]:
        """Return two verdicts: one for the run, and one for the "words" test, if it applies.

        The "words" test checks that the submission counts correctly without faults. The first time
        a fault test produces wrong counts, the ``run`` callback is called once or twice to obtain
        fault-free counts for comparison.

        A mistake in `MyRedis.top()` fails only the "words" test, so that it is penalized once.
        """
        test = LAB_TESTS[fault]
        if test.has_own_files:  # they do not show how the submission tokenizes --data
            verdict = judge(expected, outcome)
            if fault == SEARCH:
                return verdict, None
            if self._found:
                return verdict, self._found.words
            return verdict, self.judge(
                expected, "healthy" if test.is_replicated else "none", run(doubled=False), run
            )[1]
        verdict, words = self._judge_counts(expected, fault, outcome, run)
        # Only fault tests pause writes, and a stall cannot make a correct submission count twice.
        may_stall = outcome.may_stall and test.injects_faults and not too_high(verdict.words)
        if verdict.result == "wrong" and may_stall:
            verdict = replace(verdict, result="unknown", cause=f"{verdict.cause} {MAY_STALL}")
        if outcome.top_error and (outcome.counts or outcome.stage):
            reason = f"{words.cause} {sentence(outcome.top_error)}".strip()
            words = replace(words, result="wrong", cause=reason)
        return verdict, words

    def _judge_counts(
        self, expected: Expected, fault: str, outcome: Outcome, run: Run
    ) -> tuple[RunVerdict, RunVerdict]:
        verdict = judge(expected, outcome)
        words = _words(outcome, verdict)
        if words.correct:
            self._found = self._found or Baseline(CORRECT)
        if not LAB_TESTS[fault].injects_faults or words.result != "wrong":
            return verdict, words
        with self._lock:
            found = self._found = self._found or _measure_baseline(expected, run)
        if found.words.result == "wrong" and is_unrecognizable(expected, outcome):
            verdict = RunVerdict("unknown", 0, {}, UNRECOGNIZABLE)
        elif found.unseen:
            # Without a baseline, fail the run only for problems that do not depend on the counts.
            if not (verdict := judge(expected, outcome, outcome.counts)).correct:
                return (verdict if outcome.complete else judge(expected, outcome)), found.words
            reason = f"The fault-free baseline could not be measured. {found.unseen}"
            verdict = RunVerdict("unknown", 0, {}, reason)
        elif found.counts:
            verdict = judge(expected, outcome, found.counts)
        elif found.defect:
            reason = f"{verdict.cause} Even without faults, {found.defect}."
            verdict = replace(verdict, cause=reason)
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
        defect = "the counts do not double when the input files are duplicated"
        return Baseline(words, defect=defect)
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
