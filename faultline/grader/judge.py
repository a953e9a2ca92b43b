"""Judge a run: compare its counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from faultline.grader.causes import Wrong, cause
from faultline.grader.miscounted import SHOWN
from faultline.grader.sandbox.task import MISSED, Outcome
from provision.reporting.formats import plural, sentence

Result = Literal["correct", "wrong", "unknown"]
#: A time limit is suggested that is larger than the estimated time by this factor.
RESERVE = 1.5


@dataclass(frozen=True)
class RunVerdict:
    """The verdict on a run: "correct", "wrong", or "unknown" if not everything could be compared.

    ``wrong`` is the number of words with a wrong count; ``words`` has the first of them, in the
    order of labs/serial.py: {word: (expected, found)}. ``cause`` is what was seen, "" if the run
    is correct.
    """

    result: Result
    wrong: int
    words: dict[str, tuple[int, int]]
    cause: str

    @property
    def correct(self) -> bool:
        return self.result == "correct"


CORRECT = RunVerdict("correct", 0, {}, "")


def judge(
    expected: Mapping[str, Counter[str]], outcome: Outcome, own: Mapping[str, int] | None = None
) -> RunVerdict:
    """Judge an outcome. ``expected`` has the words of each file, by its name.

    The counts are compared with the sum of these, or with the submission's ``own`` count.
    """
    if outcome.grader_failed:
        return RunVerdict("unknown", 0, {}, outcome.ended)
    total = Counter(own)
    for words in expected.values() if own is None else ():
        total.update(words)
    if not outcome.complete:  # the client prints the most frequent words only
        minimum = min(outcome.counts.values(), default=0)
        total = Counter({w: n for w, n in total.items() if n > minimum or w in outcome.counts})
    wrong = {
        word: (total[word], outcome.counts.get(word, 0))
        for word in total.keys() | outcome.counts.keys()
        if total[word] != outcome.counts.get(word, 0)
    }
    first = dict(sorted(wrong.items(), key=lambda item: (-item[1][0], item[0]))[:SHOWN])
    if reason := _unknown(len(expected), outcome, wrong):
        return RunVerdict("unknown", len(wrong), first, reason)
    if not wrong and not outcome.ended and not outcome.unmet and outcome.counts:
        return CORRECT
    reason = cause(expected, total, outcome, wrong, is_own=own is not None)
    return RunVerdict("wrong", len(wrong), first, reason)


def _unknown(files: int, outcome: Outcome, wrong: Wrong) -> str:
    """Return the reason why nobody can tell if the submission is right, "" if one can."""
    if outcome.unmet:
        return ""
    if outcome.ended:
        return _needs_time(files, outcome, wrong)
    if wrong or not outcome.counts:
        return ""
    if not outcome.complete:
        return (
            "The grader could not find the sorted set of counts, so it checked only the "
            f"{plural(len(outcome.counts), 'word')} that the client printed. It found no errors "
            "there."
        )
    return f"The counts are correct, but {MISSED}." if MISSED in outcome.broken else ""


def _needs_time(files: int, outcome: Outcome, wrong: Wrong) -> str:
    """Return how far a run has come that more time may make right, "" if none can."""
    done = files - outcome.pending - outcome.unread
    # What was counted too often stays wrong, however long it takes.
    is_final = any(found > right for right, found in wrong.values()) or not (wrong or done)
    # Workers have put down all files without a count, and they come round again.
    is_circle = outcome.pending == files > outcome.workers and outcome.deliveries > 1
    if is_final or not outcome.at_work or _nobody_takes_over(outcome):
        return ""
    if is_circle and not outcome.counts:
        return ""
    if done:
        seconds = max(10, round(RESERVE * outcome.seconds * files / done, -1))
        state = f"and had counted {done} of {files} files. Try --timeout {seconds:.0f}."
    else:
        state = "but had not acknowledged any files (XACK). Try a longer --timeout."
    return f"{sentence(outcome.ended)} The submission was still working {state}"


def _nobody_takes_over(outcome: Outcome) -> bool:
    """Tell if a worker was killed, and others have nothing to do but never ask for its file."""
    return (
        any("killed" in text for text in outcome.broken)
        and not outcome.unread
        and not outcome.claims
        and 0 < outcome.pending < outcome.workers
    )
