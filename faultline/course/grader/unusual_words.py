"""The second half of the "words" test, which has a submission count the names that it uses.

A first run on ordinary words records the names that the submission sends to Redis. A second run is
the same, except that every file also contains those names and other unusual words. If only the
second run fails, the words must be to blame.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Protocol

from faultline.course.grader.input_data import Data, Lookalike
from faultline.course.grader.judge import RunVerdict, judge_words, with_top_error
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.grader.word_choice import EDGE_WORDS, ORDINARY_WORDS, choose_words
from faultline.course.solution.miscounts import SHOWN, Expected, Wrong, add_up, compare, markers
from faultline_common.files.user_paths import escape
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

#: The number of input files, which is the least that lab 5's "partition" test can use.
FILES = 18
#: Each word occurs up to this often in a file, so that one file's count cannot pass for another's.
MAX_REPEATS = 3
#: While the grader looks for the word that causes a failure, it does not wait for a submission to
#: stall. A run may take this many times as long as on ordinary words, plus this many seconds.
SLOWDOWN = 2
EXTRA_SECONDS = 8.0
ADVICE = (
    "A word can be any text without spaces. It must not be converted, split, or confused with the "
    "keys, fields and markers that the submission uses in Redis."
)


class RunTest(Protocol):
    def __call__(self, fault: str, data: Data, seconds: float) -> Outcome:
        """Run the submission on ``data``, and record the names that it sends to Redis."""


@dataclass(frozen=True)
class Trial:
    """A run on generated files, with a verdict that only concerns its counts and top words."""

    expected: Expected
    outcome: Outcome
    verdict: RunVerdict

    def blamed_on(self, culprit: str) -> Trial:
        cause = f"The submission fails if its input has {culprit}. {self.verdict.cause} {ADVICE}"
        return replace(self, verdict=replace(self.verdict, cause=cause))

    def inconclusive(self, reason: str) -> Trial:
        verdict = RunVerdict.unknown(f"{reason} {self.verdict.cause}")
        return replace(self, verdict=verdict)

    def miscounted_words(self) -> Wrong:
        """Return the wrong counts, unless a crash or a lost file may have spoiled them all."""
        outcome = self.outcome
        total = add_up(self.expected, outcome.added or self.expected)
        replicas = outcome.replicas.values() or [outcome.counts]
        wrong: dict[str, tuple[int, int]] = {}
        for counts in replicas:
            wrong |= compare(total, counts)

        is_file_miscounted = any(marker in wrong for marker, _ in markers(self.expected).values())
        return {} if outcome.ended or is_file_miscounted else wrong


@dataclass(frozen=True)
class UnusualWordsCheck:
    """Checks a submission that counts ``data`` correctly. Each run may take ``seconds``.

    The check uses the first of ``tests`` in which ordinary words are not miscounted.
    """

    run_test: RunTest
    data: Data
    seconds: float
    tests: Sequence[str]

    def run(self) -> Trial:
        """Return the run that decides the check. If it failed, its verdict names the word."""
        for fault in self.tests:
            control = self._count(fault, ORDINARY_WORDS, self.seconds)
            if control.verdict.result != "wrong":
                break

        if control.outcome.top_error and control.outcome.complete:
            return control
        if not control.verdict.correct:
            return control.inconclusive(
                "Unusual words could not be tested, because the submission did not count "
                f"{FILES} small files of ordinary words."
            )

        words = choose_words(control.outcome.names)
        if self.data.has_tweets:
            words += EDGE_WORDS
        trial = self._count(fault, words, self.seconds)
        if trial.verdict.correct:
            return trial
        if trial.verdict.result == "unknown":
            return trial.inconclusive("The run on files with unusual words was inconclusive.")
        return self._explain(trial, fault, words, control)

    def _explain(self, failure: Trial, fault: str, words: Sequence[str], control: Trial) -> Trial:
        """Find out which of the words made a run fail, with more runs if necessary."""
        wrong = failure.miscounted_words()
        if miscounted := [word for word in words if word in wrong]:
            return replace(failure, verdict=_miscount_verdict(miscounted, wrong))

        seconds = min(self.seconds, SLOWDOWN * control.outcome.seconds + EXTRA_SECONDS)
        word = self._bisect(fault, words, seconds)
        if word is not None:
            return failure.blamed_on(f"the word {word!r}")

        # Either it takes a combination of words, or the failure had nothing to do with them.
        if self._count(fault, words, self.seconds).verdict.result == "wrong":
            return failure.blamed_on("a combination of unusual words")
        return failure.inconclusive("The submission failed on unusual words, but only once.")

    def _bisect(self, fault: str, words: Sequence[str], seconds: float) -> str | None:
        """Return the first word that makes the submission fail, or None if there is none."""
        suspects = words
        while suspects:
            half = (len(suspects) + 1) // 2
            trial = self._count(fault, suspects[:half], seconds)
            if trial.outcome.grader_failed:
                return None

            if trial.verdict.correct:
                suspects = suspects[half:]
            elif half == 1:
                return suspects[0]
            else:
                suspects = suspects[:half]
        return None

    def _count(self, fault: str, words: Sequence[str], seconds: float) -> Trial:
        """Have the submission count files that contain the words."""
        with TemporaryDirectory(prefix="faultline-words-", dir="/var/tmp") as folder:
            texts = [_words_of_file(number, words) for number in range(1, FILES + 1)]
            self.data.write_lookalikes(Path(folder), texts, first_word=ORDINARY_WORDS[0])
            data = Data(f"{escape(folder)}/*")
            outcome = self.run_test(fault, data, seconds)

        verdict = with_top_error(judge_words(data.expected, outcome), outcome)
        return Trial(data.expected, outcome, verdict)


def suitable_tests(faults: Sequence[str]) -> tuple[str, ...]:
    """Return the `UnusualWordsCheck.tests` for a submission that is graded under ``faults``."""
    if any(LAB_TESTS[fault].is_replicated for fault in faults):
        # Only a partition makes a repair copy counts, and so shows the names that it uses for that.
        # If the submission mishandles partitions, the other tests penalize it.
        return ("partition", "healthy")

    # A race between workers must not be blamed on the words, but only lab 1 has a single worker.
    return ("one-worker",) if "one-worker" in faults else ("none",)


def _words_of_file(number: int, words: Sequence[str]) -> Lookalike:
    """Return a file's words. The digits in its marker keep that from being recorded as a name."""
    text = [f"marker{number:02}"]
    for position, word in enumerate(words):
        if word not in EDGE_WORDS:
            repeats = 1 + (number + position) % MAX_REPEATS
            text += [word] * repeats

    # Each edge word opens one file and closes another.
    edge_word = EDGE_WORDS[number % len(EDGE_WORDS)]
    if edge_word not in words:
        return Lookalike(text)
    if number <= len(EDGE_WORDS):
        return Lookalike(text, opening=[edge_word])
    return Lookalike(text, closing=[edge_word])


def _miscount_verdict(miscounted: Sequence[str], wrong: Wrong) -> RunVerdict:
    """Name the miscounted words. Those that were lost come first, since they cause the others."""

    def is_too_high(word: str) -> bool:
        expected_count, actual_count = wrong[word]
        return actual_count > expected_count

    examples = sorted(miscounted, key=is_too_high)[:SHOWN]
    phrases = [repr(word) for word in examples]
    if others := len(wrong) - len(examples):
        phrases.append(plural(others, "other word"))

    cause = f"The submission counts ordinary words correctly, but miscounts {format_list(phrases)}."
    counts = {word: wrong[word] for word in examples}
    return RunVerdict("wrong", len(wrong), counts, f"{cause} {ADVICE}")
