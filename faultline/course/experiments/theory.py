"""Compare an experiment's measurements with its theoretical predictions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from typing import NamedTuple

from faultline.course.experiments.arm_comparison import (
    MIN_RATIO,
    Finding,
    Interval,
    compare,
    differs,
    interval,
    verdict_of_counts,
)
from faultline.course.experiments.experiment_result import Expected, ExperimentResult
from faultline.course.experiments.impossible_figures import impossible_figures, noise_factor
from faultline.course.experiments.metric import format_number, format_ratio
from faultline_common.wording import plural

#: How far a measurement may be outside its predicted range, relative to the nearest end.
TOLERANCE = 0.1
#: Predict that an arm differs from its baseline, without saying by how much.
HIGHER = Expected(kind="higher", low=None, high=None)
LOWER = Expected(kind="lower", low=None, high=None)
DIRECTIONS = {"higher": "above the baseline", "lower": "below the baseline"}
#: The prediction for each arm, or a function that computes the predictions from the arms' medians.
Expectations = Mapping[str, Expected] | Callable[[Mapping[str, float]], Mapping[str, Expected]]


def ratio(low: float | None, high: float | None) -> Expected:
    """Predict that a result will be between ``low`` and ``high`` times the baseline.

    Pass None to omit a bound.
    """
    return Expected(kind="ratio", low=low, high=high)


def about(value: float) -> Expected:
    """Predict that a result will be about ``value`` times the baseline."""
    return ratio(value, value)


def figure(low: float | None, high: float | None) -> Expected:
    """Predict that a result will be between ``low`` and ``high``.

    The bounds use the same unit as the experiment's measurements. Pass None to omit a bound.
    """
    return Expected(kind="figure", low=low, high=high)


class _Check(NamedTuple):
    """An arm's measured value or ratio, and whether that matches the arm's prediction."""

    measured: float
    matches: Finding


def _check_predictions(result: ExperimentResult) -> dict[str, _Check]:
    """Check each arm against its prediction, skipping arms with invalid runs.

    A prediction of the kind "figure" is about the arm's own measurements. The other kinds are about
    its ratio to the baseline.
    """
    comparisons = {comparison.key: comparison for comparison in compare(result)}

    checks = {}
    for key, expected in result.expected.items():
        if expected["kind"] == "figure" and result.is_valid(key):
            checks[key] = _check(expected, result.median(key), interval(result.figures[key]))
        elif key in comparisons:
            comparison = comparisons[key]
            checks[key] = _check(expected, comparison.ratio, comparison.interval)
    return checks


def _check(expected: Expected, median: float, confidence: Interval) -> _Check:
    """Check one arm against its prediction.

    A predicted range is first widened by TOLERANCE. The arm agrees with the prediction if its
    median is in that range. It disagrees only if its entire confidence interval is out of range.
    """
    if expected["kind"] in ("higher", "lower"):
        return _Check(median, differs(expected["kind"], median, confidence))

    low = 0 if expected["low"] is None else expected["low"] * (1 - TOLERANCE)
    high = inf if expected["high"] is None else expected["high"] * (1 + TOLERANCE)
    if low <= median <= high:
        return _Check(median, "yes")
    if confidence.high < low or confidence.low > high:
        return _Check(median, "no")
    return _Check(median, "not clear")


def agrees(result: ExperimentResult) -> bool | None:
    """Return whether the measurements match the predictions.

    Return None if the measurements are inconclusive or the experiment makes no predictions.
    """
    if not result.why:  # the experiment has no theory
        return None
    if not result.is_complete or result.is_withheld:
        return None

    findings = _findings_of_predictions(result)
    if "no" in findings:
        return False
    if findings and all(finding == "yes" for finding in findings):
        return True
    return None


def _findings_of_predictions(result: ExperimentResult) -> list[Finding]:
    """Return "yes", "no" or "not clear" for each prediction, according to whether it came true."""
    checks = _check_predictions(result)
    noise = noise_factor(result)

    findings: list[Finding] = []
    for key in result.expected:
        findings.append(
            _in_view_of_noise(checks[key].matches, noise) if key in checks else "not clear"
        )
    if result.asks_about_correctness:
        findings.append(verdict_of_counts(result))
    return findings


def _in_view_of_noise(finding: Finding, noise: float) -> Finding:
    """Weaken a finding if some figures are impossible, by a factor of up to ``noise``.

    Such runs confirm nothing. They can still refute a prediction, if the noise is too small to
    count as a difference.
    """
    if noise == 1:
        return finding
    if finding == "no" and noise < MIN_RATIO:
        return finding
    return "not clear"


def explanation(result: ExperimentResult) -> str:
    """Describe the theory behind an experiment, and whether the measurements support it."""
    if not result.why or not result.is_complete:
        return ""

    agreement = agrees(result)
    if agreement is False:
        return f"{_describe_disagreement(result)} In theory: {result.why}"

    opening = "Why" if agreement else "In theory"
    if not result.expected:
        return f"{opening}: {result.why}"
    return f"{opening}: {result.why} {_describe_support(result, agreement=bool(agreement))}"


def _describe_support(result: ExperimentResult, *, agreement: bool) -> str:
    """Say how well the measurements support predictions that they do not contradict."""
    predictions = "the prediction" if len(result.expected) == 1 else "the predictions"
    if impossible_figures(result):
        return f"These runs are too noisy to confirm {predictions}."
    if not agreement:
        return f"These runs neither confirm nor refute {predictions}."

    text = f"The measurements agree with {predictions}."
    if near_miss := _describe_largest_miss(result):
        text += f" {near_miss}"
    return text


def _describe_largest_miss(result: ExperimentResult) -> str:
    """Name the arm that is furthest outside its predicted range, or return "" if there is none."""
    checks = _check_predictions(result)
    misses = {key: _miss(result.expected[key], check.measured) for key, check in checks.items()}
    key = max(misses, key=lambda key: abs(misses[key]))

    percent = round(100 * abs(misses[key]))
    if percent == 0:
        return ""
    direction = "higher" if misses[key] > 0 else "lower"
    return (
        f"With {result.name_in_sentence(key)}, {result.metric.name} was {percent}% {direction} "
        f"than predicted, but a miss of up to {TOLERANCE:.0%} counts as agreement."
    )


def _miss(expected: Expected, measured: float) -> float:
    """Return how far a value is outside its predicted range: -0.05 if it is 5% below the range."""
    low = expected["low"]
    high = expected["high"]
    if low and measured < low:
        return measured / low - 1
    if high and measured > high:
        return measured / high - 1
    return 0.0


def _describe_disagreement(result: ExperimentResult) -> str:
    """Say what was measured for the first arm that contradicts its prediction."""
    opening = "The measurements disagree with the theory"
    checks = _check_predictions(result)
    contradicted = [key for key, check in checks.items() if check.matches == "no"]
    if not contradicted:  # the only other prediction is that the counts are exact
        return f"{opening}: the counts were wrong."

    key, *other_keys = contradicted
    measured = _describe_amount(result, result.expected[key], checks[key].measured)
    text = (
        f"{opening}: with {result.name_in_sentence(key)}, {result.metric.name} was {measured}, "
        f"but should be {describe_prediction(result, key)}."
    )
    if other_keys:
        text += f" The runs also contradict {plural(len(other_keys), 'other prediction')}."
    if result.runs == 1:
        text += " With only one run, this may be due to chance."
    return text


def describe_prediction(result: ExperimentResult, key: str) -> str:
    """Describe an arm's prediction, such as "above the baseline" or "1 to 3 s"."""
    expected = result.expected[key]
    low = expected["low"]
    high = expected["high"]
    if low is None:
        if high is None:
            return DIRECTIONS.get(expected["kind"], "anything")
        return f"at most {_describe_amount(result, expected, high)}"
    if high is None:
        return f"at least {_describe_amount(result, expected, low)}"
    if low == high:
        return f"about {_describe_amount(result, expected, high)}"

    # Only the upper end of a range carries the unit.
    lower_end = format_number(low) if expected["kind"] == "figure" else format_ratio(low)
    return f"{lower_end} to {_describe_amount(result, expected, high)}"


def _describe_amount(result: ExperimentResult, expected: Expected, value: float) -> str:
    """Describe a value in a prediction's terms, such as "20 s" or "1.50 times the baseline"."""
    if expected["kind"] == "figure":
        return result.metric.format(value)
    return f"{format_ratio(value)} times the baseline"
