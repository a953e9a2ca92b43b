"""Compare an experiment's measurements with its theoretical predictions."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping
from math import inf

from faultline.course.experiments import conclusions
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


def _checks(result: ExperimentResult) -> dict[str, tuple[float, conclusions.Finding]]:
    """Check each arm of an experiment against its prediction, skipping arms with invalid runs.

    Return each arm's measured value or ratio, and whether that matches the prediction.

    The predicted range is first widened by TOLERANCE. An arm agrees with the prediction if its
    median is in that range. It disagrees only if its entire confidence interval is out of range.
    """
    found = {}
    ratios = {item.label: item for item in conclusions.compare(result)}
    for label, expected in result.expected.items():
        if expected["kind"] == "figure" and result.counts(label):
            values = result.figures[label]
            measured, limits = statistics.median(values), conclusions.interval(values)
        elif label in ratios:
            measured, limits = ratios[label].ratio, ratios[label].interval
        else:
            continue
        low = (expected["low"] or 0) * (1 - TOLERANCE)
        high = inf if expected["high"] is None else expected["high"] * (1 + TOLERANCE)
        if expected["kind"] in ("higher", "lower"):
            found[label] = measured, conclusions.differs(expected["kind"], measured, limits)
        elif low <= measured <= high:
            found[label] = measured, "yes"
        else:
            is_beyond = limits.high < low or limits.low > high
            found[label] = measured, "no" if is_beyond else "not clear"
    return found


def agrees(result: ExperimentResult) -> bool | None:
    """Return whether the measurements match the predictions.

    Return None if the measurements are inconclusive or the experiment makes no predictions.
    """
    if not result.why or not result.complete or result.is_withheld:
        return None
    found = [finding for _, finding in _checks(result).values()]
    wanted = len(result.expected)
    if result.yes == "right":
        found.append(conclusions.verdict_of_counts(result))
        wanted += 1
    if "no" in found:
        return False
    return True if found and found.count("yes") == wanted else None


def explanation(result: ExperimentResult) -> str:
    """Describe the theory behind an experiment, and whether the measurements support it."""
    if not result.why or not result.complete:
        return ""
    verb = "take" if result.is_duration else "be"
    parts = [
        f"{_subject(result, label)} should {verb} {_bounds(result, expected)}"
        for label, expected in result.expected.items()
    ]
    if result.yes == "right":
        parts.insert(0, "the counts should be exact in every run")
    if not parts:
        return f"In theory: {result.why}"
    theory = f"{result.why} By this reasoning, {format_list(parts)}."
    agreed = agrees(result)
    if agreed is None:
        return f"In theory: {theory} These runs neither confirm nor refute the prediction."
    if agreed:
        has_values = any(one["kind"] in ("ratio", "figure") for one in result.expected.values())
        within = f" to within {TOLERANCE:.0%}" if has_values else ""
        return f"Why: {theory} The measurements agree{within}."
    against = [
        f"{_subject(result, label)} {'took' if result.is_duration else 'was'} "
        f"{_quantity(result, result.expected[label], measured)}"
        for label, (measured, finding) in _checks(result).items()
        if finding == "no"
    ]
    chance = (
        " With only one run, this may be due to chance." if against and result.runs == 1 else ""
    )
    observed = format_list(against) or "the counts were wrong"
    return f"The measurement disagrees with theory: {observed}.{chance} Expected behavior: {theory}"


def _subject(result: ExperimentResult, label: str) -> str:
    arm = f'"{result.arm_name(label)}"'
    return arm if result.is_duration else f"the result for {arm}"


def _bounds(result: ExperimentResult, expected: Expected) -> str:
    low, high = expected["low"], expected["high"]
    if low is None and high is None:
        times = {"higher": "longer", "lower": "less time"} if result.is_duration else {}
        return times.get(expected["kind"], expected["kind"])
    if low is None or high is None:
        word = "at most" if low is None else "at least"
        return f"{word} {_quantity(result, expected, low or high or 0)}"
    number = conclusions.format_number if expected["kind"] == "figure" else conclusions.format_ratio
    return ("" if low == high else f"{number(low)} to ") + _quantity(result, expected, high)


def _quantity(result: ExperimentResult, expected: Expected, value: float) -> str:
    if expected["kind"] != "figure":
        adjective = "long" if result.is_duration else "high"
        return f"{conclusions.format_ratio(value)} times as {adjective}"
    return f"{conclusions.format_number(value)} {result.unit.rpartition(', ')[2]}"
