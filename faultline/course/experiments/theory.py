"""Compare an experiment's measurements with its theoretical predictions."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping
from math import inf
from typing import NamedTuple

from faultline.course.experiments.arm_comparison import (
    Finding,
    Interval,
    compare,
    differs,
    interval,
    verdict_of_counts,
)
from faultline.course.experiments.conclusions import format_number, format_ratio
from faultline.course.experiments.experiment_result import Expected, ExperimentResult
from faultline_common.reporting.formats import format_list

#: The relative error allowed between a measurement and its prediction.
TOLERANCE = 0.1
#: Predict that an arm differs from its baseline, without saying by how much.
HIGHER = Expected(kind="higher", low=None, high=None)
LOWER = Expected(kind="lower", low=None, high=None)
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
    comparisons = {comparison.label: comparison for comparison in compare(result)}

    checks = {}
    for label, expected in result.expected.items():
        if expected["kind"] == "figure" and result.is_valid(label):
            values = result.figures[label]
            checks[label] = _check(expected, statistics.median(values), interval(values))
        elif label in comparisons:
            comparison = comparisons[label]
            checks[label] = _check(expected, comparison.ratio, comparison.interval)
    return checks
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

    findings: list[Finding] = []
    for label in result.expected:
        findings.append(checks[label].matches if label in checks else "not clear")
    if result.asks_about_correctness:
        findings.append(verdict_of_counts(result))
    return findings


def explanation(result: ExperimentResult) -> str:
    """Describe the theory behind an experiment, and whether the measurements support it."""
    if not result.why or not result.is_complete:
        return ""

    predictions = _describe_predictions(result)
    if not predictions:
        return f"In theory: {result.why}"

    theory = f"{result.why} By this reasoning, {format_list(predictions)}."
    agreement = agrees(result)
    if agreement is None:
        return f"In theory: {theory} These runs neither confirm nor refute the prediction."
    if agreement:
        return f"Why: {theory} {_describe_agreement(result)}"
    return f"{_describe_disagreement(result)} Expected behavior: {theory}"


def _describe_predictions(result: ExperimentResult) -> list[str]:
    """Return a clause for each prediction, such as '"one host" should take longer'."""
    clauses = []
    if result.asks_about_correctness:
        clauses.append("the counts should be exact in every run")

    verb = "take" if result.is_duration else "be"
    for label, expected in result.expected.items():
        bounds = _describe_bounds(result, expected)
        clauses.append(f"{_describe_arm(result, label)} should {verb} {bounds}")
    return clauses


def _describe_agreement(result: ExperimentResult) -> str:
    kinds = {expected["kind"] for expected in result.expected.values()}
    if "ratio" in kinds or "figure" in kinds:
        return f"The measurements agree to within {TOLERANCE:.0%}."
    return "The measurements agree."


def _describe_disagreement(result: ExperimentResult) -> str:
    """Say what was measured for the arms that contradict their predictions."""
    verb = "took" if result.is_duration else "was"
    contradictions = []
    for label, check in _check_predictions(result).items():
        if check.matches == "no":
            quantity = _describe_quantity(result, result.expected[label], check.measured)
            contradictions.append(f"{_describe_arm(result, label)} {verb} {quantity}")

    if not contradictions:  # the only other prediction is that the counts are exact
        return "The measurement disagrees with theory: the counts were wrong."

    text = f"The measurement disagrees with theory: {format_list(contradictions)}."
    if result.runs == 1:
        text += " With only one run, this may be due to chance."
    return text


def _describe_arm(result: ExperimentResult, label: str) -> str:
    arm = f'"{result.arm_name(label)}"'
    return arm if result.is_duration else f"the result for {arm}"


def _describe_bounds(result: ExperimentResult, expected: Expected) -> str:
    """Describe a prediction, such as "longer", "at least 20 seconds" or "1 to 3 seconds"."""
    low = expected["low"]
    high = expected["high"]
    if low is None:
        if high is None:
            return _describe_direction(result, expected)
        return f"at most {_describe_quantity(result, expected, high)}"
    if high is None:
        return f"at least {_describe_quantity(result, expected, low)}"
    if low == high:
        return _describe_quantity(result, expected, high)

    # Only the upper end of a range carries the unit.
    lower_end = format_number(low) if expected["kind"] == "figure" else format_ratio(low)
    return f"{lower_end} to {_describe_quantity(result, expected, high)}"


def _describe_direction(result: ExperimentResult, expected: Expected) -> str:
    if result.is_duration and expected["kind"] == "higher":
        return "longer"
    if result.is_duration and expected["kind"] == "lower":
        return "less time"
    return expected["kind"]


def _describe_quantity(result: ExperimentResult, expected: Expected, value: float) -> str:
    """Describe a value in a prediction's terms, such as "20 seconds" or "1.50 times as long"."""
    if expected["kind"] == "figure":
        _, _, unit = result.unit.rpartition(", ")  # just the "ms" of "time of a commit, ms"
        return f"{format_number(value)} {unit}"

    adjective = "long" if result.is_duration else "high"
    return f"{format_ratio(value)} times as {adjective}"
