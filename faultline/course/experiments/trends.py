"""Pick the comparisons that sum up each group of arms, and so answer an experiment's question."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations

from faultline.course.experiments.arm_comparison import Comparison, Finding, compare_arms
from faultline.course.experiments.experiment_result import ExperimentResult

#: Among the many pairs of points on a curve, single runs often differ by up to this factor.
MIN_SINGLE_RUN_REVERSAL = 1.3


@dataclass(frozen=True)
class Trend:
    """How the figures of a group change, starting from the arm ``start``.

    A curve has one comparison, between its two ends. If it is not monotonic, ``reversal`` is the
    largest clear change that goes against that comparison. In any other group, each arm is compared
    with the baseline.
    """

    start: str
    comparisons: Sequence[Comparison]
    reversal: Comparison | None = None

    @property
    def findings(self) -> list[Finding]:
        return [comparison.finding for comparison in self.comparisons]


def find_trends(result: ExperimentResult) -> list[Trend]:
    """Return the trend of each group whose baseline is valid, leaving out invalid arms."""
    trends = []
    for baseline, *other_keys in result.groups:
        if result.has_valid_figures(baseline):
            valid_keys = [key for key in other_keys if result.has_valid_figures(key)]
            trends.append(_trend_of_group(result, baseline, valid_keys))
    return trends


def _trend_of_group(result: ExperimentResult, baseline: str, other_keys: list[str]) -> Trend:
    points = list(result.curve([baseline, *other_keys]))
    if len(points) < 2:
        return Trend(baseline, [compare_arms(result, key, baseline) for key in other_keys])

    # The question asks what happens as the quantity moves away from the baseline.
    if points[-1] == baseline:
        points.reverse()

    overall = compare_arms(result, points[-1], points[0])
    return Trend(points[0], [overall], _largest_reversal(result, points, overall))


def _largest_reversal(
    result: ExperimentResult, points: list[str], overall: Comparison
) -> Comparison | None:
    medians = [result.median(key) for key in points]
    if medians in (sorted(medians), sorted(medians, reverse=True)):
        return None

    reversals = []
    for earlier, later in combinations(points, 2):
        step = compare_arms(result, later, earlier)
        if step.change in ("rose", "fell") and step.change != overall.change:
            reversals.append(step)
    if result.runs == 1:
        reversals = [step for step in reversals if step.factor >= MIN_SINGLE_RUN_REVERSAL]
    return max(reversals, key=lambda step: step.factor, default=None)
