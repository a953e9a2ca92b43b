"""The reason for an answer: what theory expects, and if the measurement agrees."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping
from math import inf
from typing import Literal, NamedTuple

from faultline.experiments.figures import (
    Expected,
    Result,
    compare,
    differs,
    format_number,
    format_ratio,
    interval,
    manner,
    verdict_of_counts,
)
from provision.reporting.formats import format_list

#: The part by which a measurement may miss what theory expects.
TOLERANCE = 0.1
#: Theory expects a difference from the base, but cannot tell its size.
HIGHER = Expected(kind="higher", low=None, high=None)
LOWER = Expected(kind="lower", low=None, high=None)
#: Expectations by arm, or a function that derives them from the medians of all arms.
Expectations = Mapping[str, Expected] | Callable[[Mapping[str, float]], Mapping[str, Expected]]


def ratio(low: float | None, high: float | None) -> Expected:
    """Expect an arm's ratio to its base between two bounds; None is no bound."""
    return Expected(kind="ratio", low=low, high=high)


def about(value: float) -> Expected:
    """Expect this ratio of an arm to its base."""
    return ratio(value, value)


def figure(low: float | None, high: float | None) -> Expected:
    """Expect an arm's figure, in the experiment's unit, between two bounds; None is no bound."""
    return Expected(kind="figure", low=low, high=high)


class Check(NamedTuple):
    """An arm's ratio or figure as measured, and if it agrees with theory."""

    measured: float
    agrees: Literal["yes", "no", "not clear"]


def checks(result: Result) -> dict[str, Check]:
    """Compare each arm with its expectation, unless its runs do not count.

    An arm agrees if its median is within TOLERANCE of the bounds, and disagrees if all of
    its interval is beyond that.
    """
    found = {}
    ratios = {item.label: item for item in compare(result)}
    for label, expected in result.expected.items():
        if expected["kind"] == "figure" and result.counts(label):
            values = result.figures[label]
            measured, limits = statistics.median(values), interval(values)
        elif label in ratios:
            measured, limits = ratios[label].ratio, ratios[label].interval
        else:
            continue
        low = (expected["low"] or 0) * (1 - TOLERANCE)
        high = inf if expected["high"] is None else expected["high"] * (1 + TOLERANCE)
        if expected["kind"] in ("higher", "lower"):
            found[label] = Check(measured, differs(expected["kind"], measured, limits))
        elif low <= measured <= high:
            found[label] = Check(measured, "yes")
        else:
            is_beyond = limits.high < low or limits.low > high
            found[label] = Check(measured, "no" if is_beyond else "not clear")
    return found


def agrees(result: Result) -> bool | None:
    """Return if the measurement agrees with theory; None if it cannot tell, or there is none."""
    if not result.why or not result.complete or result.is_withheld:
        return None
    found = [check.agrees for check in checks(result).values()]
    wanted = len(result.expected)
    if result.yes == "right":
        found.append(verdict_of_counts(result))
        wanted += 1
    if "no" in found:
        return False
    return True if found and found.count("yes") == wanted else None


def explanation(result: Result) -> str:
    """Explain an answer. The theory is given as the reason only if the measurement agrees."""
    if not result.why or not result.complete:
        return ""
    verb = "take" if manner(result.unit) == "long" else "be"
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
        f"{_subject(result, label)} {'took' if verb == 'take' else 'was'} "
        f"{_quantity(result, result.expected[label], check.measured)}"
        for label, check in checks(result).items()
        if check.agrees == "no"
    ]
    chance = (
        " With only one run, this may be due to chance." if against and result.runs == 1 else ""
    )
    observed = format_list(against) or "the counts were wrong"
    return (
        f"The measurement disagrees with theory: {observed}.{chance} "
        f"The theory was as follows. {theory}"
    )


def _subject(result: Result, label: str) -> str:
    arm = f'"{result.arm_name(label)}"'
    return arm if manner(result.unit) == "long" else f"the result for {arm}"


def _bounds(result: Result, expected: Expected) -> str:
    low, high = expected["low"], expected["high"]
    if low is None and high is None:
        times = {"higher": "longer", "lower": "less time"} if manner(result.unit) == "long" else {}
        return times.get(expected["kind"], expected["kind"])
    if low is None or high is None:
        word = "at most" if low is None else "at least"
        return f"{word} {_quantity(result, expected, low or high or 0)}"
    number = format_number if expected["kind"] == "figure" else format_ratio
    return ("" if low == high else f"{number(low)} to ") + _quantity(result, expected, high)


def _quantity(result: Result, expected: Expected, value: float) -> str:
    if expected["kind"] != "figure":
        return f"{format_ratio(value)} times as {manner(result.unit)}"
    return f"{format_number(value)} {result.unit.rpartition(', ')[2]}"
