"""Decide what an experiment's runs show: how its arms differ, and whether the counts were right."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from math import comb
from typing import Literal, NamedTuple

from faultline.course.experiments.experiment_result import UNKNOWN, ExperimentResult, divide
from faultline.course.experiments.impossible_figures import noise_factor

Finding = Literal["yes", "no", "not clear"]
#: How a figure differs from another. It is "unclear" if the difference is within the noise.
Change = Literal["rose", "fell", "same", "unclear"]
#: The target confidence level for intervals. Reaching it takes at least six runs.
CONFIDENCE = 0.95
#: Ratios below this are treated as no difference.
MIN_RATIO = 1.1
#: The lower threshold that applies if the whole confidence interval is above 1.
MIN_CLEAR_RATIO = 1.05


class Interval(NamedTuple):
    """A confidence interval. ``level`` is 0 if there is too little data to compute one."""

    low: float
    high: float
    level: float


def interval(values: Sequence[float]) -> Interval:
    """Return a confidence interval for the median, with its exact confidence level.

    The level comes from the sign test, so it holds for any distribution. The bounds are chosen from
    ``values`` to give the narrowest interval with a level of at least CONFIDENCE. If there is no
    such interval, the minimum and maximum are used.
    """
    size = len(values)
    trimmed = _values_to_trim(size)
    ordered = sorted(values)
    return Interval(
        low=ordered[trimmed],
        high=ordered[size - 1 - trimmed],
        level=_confidence_level(size, trimmed),
    )


def _values_to_trim(size: int) -> int:
    """Return the most values that each end of a sample can lose and still reach CONFIDENCE."""
    acceptable = [
        trimmed for trimmed in range(size // 2) if _confidence_level(size, trimmed) >= CONFIDENCE
    ]
    return max(acceptable, default=0)


def _confidence_level(size: int, trimmed: int) -> float:
    """Return the chance that a sample spans the true median after trimming both of its ends."""
    # Each value falls below the median with a probability of one half.
    ways_to_miss_at_one_end = sum(comb(size, below) for below in range(trimmed + 1))
    return max(0.0, 1 - 2 * ways_to_miss_at_one_end / 2.0**size)


class Comparison(NamedTuple):
    """How the arm ``key`` compares with another, and what that means for the question."""

    key: str
    baseline: str
    ratio: float
    interval: Interval
    change: Change
    finding: Finding

    @property
    def factor(self) -> float:
        """The size of the difference, as the ratio of the larger figure to the smaller."""
        return max(self.ratio, divide(1, self.ratio))


def compare(result: ExperimentResult) -> list[Comparison]:
    """Compare each arm of an experiment with its baseline.

    Arms with an invalid run are skipped. Return an empty list if the machine was too busy.
    """
    if result.is_withheld:
        return []

    comparisons = []
    for key, baseline in result.base.items():
        if key != baseline and result.has_valid_figures(key) and result.has_valid_figures(baseline):
            comparisons.append(compare_arms(result, key, baseline))
    return comparisons


def compare_arms(result: ExperimentResult, key: str, baseline: str) -> Comparison:
    """Compare two arms. A difference only counts if it exceeds the noise that the result shows."""
    ratios = result.ratios(key, baseline)
    ratio = statistics.median(ratios)
    confidence = interval(ratios)
    comparison = Comparison(
        key=key,
        baseline=baseline,
        ratio=ratio,
        interval=confidence,
        change=_change(ratio, confidence),
        finding=differs(result.yes, ratio, confidence),
    )

    noise = noise_factor(result)
    noise_could_hide_a_change = comparison.change != "same" or noise >= MIN_RATIO
    if comparison.factor <= noise and noise_could_hide_a_change:
        return comparison._replace(change="unclear", finding="not clear")
    return comparison


def _change(ratio: float, confidence: Interval) -> Change:
    is_higher = differs("higher", ratio, confidence)
    is_lower = differs("lower", ratio, confidence)
    if is_higher == "yes":
        return "rose"
    if is_lower == "yes":
        return "fell"
    if is_higher == is_lower == "no":
        return "same"
    return "unclear"


def differs(direction: str, ratio: float, confidence: Interval) -> Finding:
    """Decide whether a ratio is clearly above 1, or clearly below 1 if ``direction`` is "lower"."""
    if direction != "lower":
        return _exceeds_one(ratio, confidence)

    # A ratio is below 1 if its reciprocal is above 1.
    reciprocal_confidence = Interval(
        low=divide(1, confidence.high), high=divide(1, confidence.low), level=confidence.level
    )
    return _exceeds_one(divide(1, ratio), reciprocal_confidence)


def _exceeds_one(ratio: float, confidence: Interval) -> Finding:
    """Decide whether a ratio is far enough above 1 to count as a difference."""
    if confidence.level == 0:  # there was only one run
        return "yes" if ratio >= MIN_RATIO else "no"

    if confidence.low > 1 and ratio >= MIN_CLEAR_RATIO:
        return "yes"
    if confidence.high < MIN_RATIO:
        return "no"
    return "not clear"


class Verdicts(NamedTuple):
    """A tally of correct, incorrect and inconclusive runs for one arm of an experiment."""

    correct: int
    wrong: int
    unknown: int

    @property
    def total(self) -> int:
        return self.correct + self.wrong + self.unknown

    def __str__(self) -> str:
        text = f"{self.correct} of {self.total} correct"
        if self.wrong:
            text += f", {self.wrong} wrong"
        if self.unknown:
            text += f", {self.unknown} unknown"
        return text


def verdicts_by_arm(result: ExperimentResult) -> dict[str, Verdicts]:
    """Tally the correct, incorrect and inconclusive runs for each arm of an experiment.

    Return {} if the experiment needs no tally.
    """
    tests_correctness = result.asks_about_correctness and result.compared
    if not tests_correctness:
        return {}
    if result.measures_counts:
        # The measurements already show the outcome, and some arms undercount on purpose.
        return {}

    verdicts = {}
    for key, values in result.figures.items():
        problems = result.problems_of(key)
        inconclusive = [problem for problem in problems if _is_inconclusive(problem)]
        verdicts[key] = Verdicts(
            correct=len(values) - len(problems),
            wrong=len(problems) - len(inconclusive),
            unknown=len(inconclusive),
        )
    return verdicts


def verdict_of_counts(result: ExperimentResult) -> Finding:
    """Return whether the counts were correct in every run."""
    inconclusive = [problem for problem in result.wrong if _is_inconclusive(problem)]
    wrong_runs = len(result.wrong) - len(inconclusive)
    if wrong_runs:
        return "no"
    if inconclusive or not result.compared:
        return "not clear"
    return "yes"


def _is_inconclusive(problem: str) -> bool:
    """Return whether a problem has the form "KEY: unknown: REASON"."""
    return f": {UNKNOWN}: " in problem
