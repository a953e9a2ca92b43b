"""Decide whether a run was correct by comparing its counts with the expected ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from cgroups.common.wording import plural, sentence
from faultline.grader import replica_causes
from faultline.grader.causes import cause
from faultline.grader.miscounts import SHOWN, Expected, Wrong, add_up
from faultline.grader.sandbox.sandbox_messages import MISSES, Outcome

Result = Literal["correct", "wrong", "unknown"]
#: The safety factor applied to the estimated run time when suggesting a --timeout.
TIMEOUT_MARGIN = 1.5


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
    if outcome.grader_failed:
        return RunVerdict("unknown", 0, {}, outcome.ended)
    if outcome.stage:
        return _judge_replicas(expected, outcome, own if outcome.complete else None)
    total = add_up(expected, expected) if own is None else Counter(own)
    if not outcome.complete:  # the client prints the most frequent words only
        minimum = min(outcome.counts.values(), default=0)
        total = Counter({w: n for w, n in total.items() if n > minimum or w in outcome.counts})
    wrong = _differences(total, outcome.counts)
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
    wrong = {host: _differences(total, counts) for host, counts in outcome.replicas.items()}
    worst = max(wrong.values(), key=len, default={})
    if worst or not outcome.complete:
        reason = replica_causes.cause(expected, outcome, wrong, is_own=own is not None)
        return RunVerdict("wrong", len(worst), _most_frequent(worst), reason)
    return RunVerdict("unknown", 0, {}, reason) if (reason := _missed(outcome)) else CORRECT


def _differences(total: Counter[str], counts: Mapping[str, int]) -> dict[str, tuple[int, int]]:
    return {
        word: (total[word], counts.get(word, 0))
        for word in total.keys() | counts.keys()
        if total[word] != counts.get(word, 0)
    }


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
    missed = [text for text in outcome.broken if text in MISSES]
    return f"The counts are correct, but {missed[0]}." if missed else ""


def _needs_time(files: int, outcome: Outcome, wrong: Wrong) -> str:
    """Suggest a longer timeout if the run might pass with more time. Otherwise, return ""."""
    done = files - outcome.pending - outcome.unread
    # More time cannot fix a count that is already too high.
    is_final = any(found > right for right, found in wrong.values()) or not (wrong or done)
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
