"""Decide whether a run was correct by comparing its counts with the expected ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Literal

from faultline.course.grader.causes import cause
from faultline.course.grader.replica_causes import replica_cause
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.solution.miscounts import SHOWN, Expected, Wrong, add_up, compare, too_high
from faultline_common.wording import plural, sentence

Result = Literal["correct", "wrong", "unknown"]
#: The safety factor applied to the estimated run time when suggesting a --timeout.
TIMEOUT_MARGIN = 1.5
#: A suggested --timeout is a multiple of this many seconds.
TIMEOUT_STEP = 10
#: The machine counts as busy if a run loses this fraction of its time to other programs.
BUSY = 0.75
TOO_BUSY = "The machine was so busy that this may not be the submission's fault. Grade it again."
OUT_OF_MEMORY = (
    "The machine or container ran out of memory and killed a process, so this may not be the "
    "submission's fault. Grade it again with more memory, or with fewer --jobs."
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

    @classmethod
    def unknown(cls, cause: str) -> RunVerdict:
        return cls("unknown", 0, {}, cause)

    @property
    def correct(self) -> bool:
        return self.result == "correct"

    def excused(self, excuse: str) -> RunVerdict:
        """Turn a failure into an unknown result, because the submission may not be to blame."""
        return replace(self, result="unknown", cause=f"{self.cause} {excuse}")


CORRECT = RunVerdict("correct", 0, {}, "")


def judge(
    expected: Expected, outcome: Outcome, baseline: Mapping[str, int] | None = None
) -> RunVerdict:
    """Check a run's outcome and return the verdict.

    ``expected`` maps each file name to its word counts. By default, the run must match the sum of
    these counts. If the submission's own fault-free counts are passed as ``baseline``, it must
    match those instead.
    """
    if outcome.grader_failed:
        return RunVerdict.unknown(outcome.ended)

    if outcome.search:
        verdict = RunVerdict(outcome.search["result"], 0, {}, outcome.search["cause"])
    elif outcome.ran_on_hosts:
        # The baseline covers all files, but a test that ended early added only some of them.
        verdict = _judge_replicas(expected, outcome, baseline if outcome.complete else None)
    else:
        verdict = _judge_one_server(expected, outcome, baseline)

    if verdict.result == "wrong" and outcome.out_of_memory:
        return verdict.excused(OUT_OF_MEMORY)
    if verdict.result == "wrong" and _load_may_explain(outcome, verdict):
        return verdict.excused(TOO_BUSY)
    return verdict


def judge_words(expected: Expected, outcome: Outcome) -> RunVerdict:
    """Return a verdict based only on a run's counts, ignoring any other problems."""
    return words_verdict(outcome, judge(expected, outcome))


def words_verdict(outcome: Outcome, verdict: RunVerdict) -> RunVerdict:
    """Return what the verdict on a run says about its counts, ignoring any other problems."""
    if verdict.wrong:
        return verdict
    if outcome.complete:
        return CORRECT

    # If a test of lab 5 fails early, the replicas may not have been read at all.
    if outcome.ran_on_hosts and verdict.result == "wrong":
        return verdict
    return replace(verdict, result="unknown")


def with_top_error(words: RunVerdict, outcome: Outcome) -> RunVerdict:
    """Fail the verdict for the "words" test if the run's list of top words was wrong."""
    if not outcome.top_error or not (outcome.counts or outcome.ran_on_hosts):
        return words

    reason = f"{words.cause} {sentence(outcome.top_error)}".strip()
    return replace(words, result="wrong", cause=reason)


def _load_may_explain(outcome: Outcome, verdict: RunVerdict) -> bool:
    """Return whether a correct submission could have failed in this way on so busy a machine."""
    if outcome.busy < BUSY:
        return False

    has_raised = bool(outcome.traceback) and "Timeout" not in outcome.traceback
    if has_raised or outcome.library_error or too_high(verdict.words):
        return False
    return bool(outcome.ended or outcome.unmet)


def _judge_one_server(
    expected: Expected, outcome: Outcome, baseline: Mapping[str, int] | None
) -> RunVerdict:
    """Check the counts after a run of labs 1 to 4."""
    total = add_up(expected, expected) if baseline is None else Counter(baseline)
    if not outcome.complete:
        total = _printable_part(total, outcome.counts)
    wrong = compare(total, outcome.counts)

    if reason := _why_inconclusive(len(expected), outcome, wrong):
        return _verdict_on("unknown", wrong, reason)

    has_failed = wrong or outcome.ended or outcome.unmet
    if outcome.counts and not has_failed:
        return CORRECT

    reason = cause(expected, total, outcome, wrong, has_baseline=baseline is not None)
    return _verdict_on("wrong", wrong, reason)


def _printable_part(total: Counter[str], printed: Mapping[str, int]) -> Counter[str]:
    """Return the counts that a client should have printed, which are only the highest ones."""
    lowest = min(printed.values(), default=0)
    return Counter(
        {word: count for word, count in total.items() if count > lowest or word in printed}
    )


def _judge_replicas(
    expected: Expected, outcome: Outcome, baseline: Mapping[str, int] | None
) -> RunVerdict:
    """Check every word on every replica after a run of lab 5."""
    if outcome.at_work:
        advice = "The submission may still have been working. Try a longer --timeout."
        return RunVerdict.unknown(f"{outcome.ended} {advice}")

    total = add_up(expected, outcome.added) if baseline is None else Counter(baseline)
    wrong_by_host = {host: compare(total, counts) for host, counts in outcome.replicas.items()}
    worst = max(wrong_by_host.values(), key=len, default={})
    if worst or not outcome.complete:
        reason = replica_cause(expected, outcome, wrong_by_host, has_baseline=baseline is not None)
        return _verdict_on("wrong", worst, reason)

    if outcome.missed:
        return RunVerdict.unknown(_missed_fault(outcome))
    return CORRECT


def _verdict_on(result: Result, wrong: Wrong, reason: str) -> RunVerdict:
    """Return a verdict that has the most frequent of the wrong words as examples."""

    def most_frequent_first(word: str) -> tuple[int, str]:
        expected_count, _ = wrong[word]
        return -expected_count, word

    examples = sorted(wrong, key=most_frequent_first)[:SHOWN]
    return RunVerdict(result, len(wrong), {word: wrong[word] for word in examples}, reason)


def _why_inconclusive(files: int, outcome: Outcome, wrong: Wrong) -> str:
    """Explain why a run is inconclusive, or return "" if it has a definite result."""
    if outcome.unmet:
        return ""
    if outcome.ended:
        return _timeout_advice(files, outcome) if _needs_more_time(files, outcome, wrong) else ""
    if wrong or not outcome.counts:
        return ""

    if not outcome.complete:
        return (
            "The grader could not find the sorted set of counts, so it checked only the "
            f"{plural(len(outcome.counts), 'word')} that the client printed. No errors were found."
        )
    return _missed_fault(outcome) if outcome.missed else ""


def _missed_fault(outcome: Outcome) -> str:
    return f"The counts are correct, but {outcome.missed}."


def _needs_more_time(files: int, outcome: Outcome, wrong: Wrong) -> bool:
    """Return whether an unfinished run might have passed with a longer timeout."""
    if not outcome.at_work or _nobody_takes_over(outcome):
        return False
    # More time cannot fix a count that is already too high.
    if too_high(wrong):
        return False
    # Everything is counted, so the workers are not going to acknowledge any file.
    if not wrong and outcome.unfinished == files:
        return False

    # The workers keep reclaiming the same files without ever finishing them.
    is_livelock = outcome.pending == files > outcome.workers and outcome.deliveries > 1
    return bool(outcome.counts) or not is_livelock


def _nobody_takes_over(outcome: Outcome) -> bool:
    """Return whether a worker was killed and no idle worker has tried to take over its file."""
    if not outcome.abandoned or outcome.unread or outcome.claims:
        return False
    return 0 < outcome.pending < outcome.workers + outcome.abandoned


def _timeout_advice(files: int, outcome: Outcome) -> str:
    """Suggest a longer timeout, based on how many files the submission had counted."""
    still_working = f"{sentence(outcome.ended)} The submission was still working"
    finished = files - outcome.unfinished
    if not finished:
        return f"{still_working} but had not acknowledged any files (XACK). Try a longer --timeout."

    estimate = TIMEOUT_MARGIN * outcome.seconds * files / finished
    seconds = TIMEOUT_STEP * max(1, round(estimate / TIMEOUT_STEP))
    return f"{still_working} and had counted {finished} of {files} files. Try --timeout {seconds}."
