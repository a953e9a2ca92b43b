"""Find the figures that can only be noise, such as an efficiency above 1 or a negative cost."""

from __future__ import annotations

import statistics
from typing import NamedTuple

from faultline.course.experiments.experiment_result import ExperimentResult, divide

#: A figure may exceed its limit by this factor, which is too little to show in a report.
ROUNDING_FACTOR = 1.005


class ImpossibleFigure(NamedTuple):
    """A figure of the arm ``key``, or its ratio to the baseline, that is beyond the arm's limit.

    ``excess`` is the factor by which it is beyond the limit.
    """

    key: str
    measured: float
    limit: float
    excess: float
    is_ratio: bool = False


def impossible_figures(result: ExperimentResult) -> list[ImpossibleFigure]:
    """Return the impossible figures of the arms whose runs are valid."""
    extremes = []
    for key in result.figures:
        if result.has_valid_figures(key):
            extremes += _compare_with_limits(result, key)
    return [figure for figure in extremes if figure.excess > ROUNDING_FACTOR]


def noise_factor(result: ExperimentResult) -> float:
    """Return the factor by which noise is known to have distorted a figure, or 1 if it is not."""
    return max((figure.excess for figure in impossible_figures(result)), default=1)


def _compare_with_limits(result: ExperimentResult, key: str) -> list[ImpossibleFigure]:
    """Return an arm's worst figure for each of its limits, even if it is within that limit."""
    arm = result.arm(key)
    baseline = result.base[key]
    extremes = []

    if arm.max_figure is not None:
        highest = max(result.figures[key])
        excess = divide(highest, arm.max_figure)
        extremes.append(ImpossibleFigure(key, highest, arm.max_figure, excess))

    if arm.min_figure is not None:
        lowest = min(result.figures[key])
        excess = divide(arm.min_figure, lowest)
        extremes.append(ImpossibleFigure(key, lowest, arm.min_figure, excess))

    if arm.min_ratio is not None and result.has_valid_figures(baseline):
        ratio = statistics.median(result.ratios(key, baseline))
        excess = divide(arm.min_ratio, ratio)
        extremes.append(ImpossibleFigure(key, ratio, arm.min_ratio, excess, is_ratio=True))
    return extremes
