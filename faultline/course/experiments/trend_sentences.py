"""Put the trends of an experiment into sentences, and leave the other figures to the table."""

from __future__ import annotations

from collections.abc import Sequence

from faultline.course.experiments.arm_comparison import Change, Comparison
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.trends import Trend
from faultline_common.reporting.formats import format_list

#: The sentence for each kind of change between two arms.
CHANGES: dict[Change, str] = {
    "rose": "{subject} rose from {start} to {end}.",
    "fell": "{subject} fell from {start} to {end}.",
    "same": "{subject} hardly changed, from {start} to {end}.",
    "unclear": "{subject} went from {start} to {end}, which is within the noise.",
}
#: The verb for each kind of change, if several arms are compared with a baseline.
VERBS: dict[Change, str] = {
    "rose": "rose",
    "fell": "fell",
    "same": "hardly changed",
    "unclear": "stayed within the noise",
}
#: If more arms than this changed in the same way, the sentence leaves them to the table.
MAX_NAMED_ARMS = 2


def capitalize(text: str) -> str:
    """Capitalize the first letter. Unlike `str.capitalize`, leave names such as Redis alone."""
    return text[:1].upper() + text[1:]


def describe_trends(result: ExperimentResult, trends: Sequence[Trend]) -> str:
    """Return sentences that start in lowercase, or "" if no two arms could be compared."""
    sentences: list[str] = []
    for trend in trends:
        if trend.comparisons:
            subject = "it" if sentences else result.metric.name
            sentences += _describe_trend(result, trend, subject)
    if not sentences:
        return ""

    for trend in trends:
        if not trend.comparisons:
            figure = result.metric.format(result.median(trend.start))
            arm = result.name_in_sentence(trend.start)
            sentences.append(f"for comparison, it was {figure} with {arm}.")

    first, *others = sentences
    return " ".join([first, *map(capitalize, others)])


def _describe_trend(result: ExperimentResult, trend: Trend, subject: str) -> list[str]:
    if series := result.arm(trend.start).series:
        subject = f"{series}, {subject}"

    if len(trend.comparisons) > 1:
        return [
            f"{subject} was {_describe_point(result, trend.start)}.",
            f"it {_describe_alternatives(result, trend.comparisons)}.",
        ]

    sentences = [_describe_change(result, trend.comparisons[0], subject)]
    if trend.reversal:
        reversal = _describe_change(result, trend.reversal, subject="it")
        sentences.append(f"the trend was not monotonic: {reversal}")
    return sentences


def _describe_change(result: ExperimentResult, comparison: Comparison, subject: str) -> str:
    return CHANGES[comparison.change].format(
        subject=subject,
        start=_describe_point(result, comparison.baseline),
        end=_describe_point(result, comparison.key),
    )


def _describe_point(result: ExperimentResult, key: str) -> str:
    """Return an arm's figure and label, such as "3.5 s with one crash"."""
    return f"{result.metric.format(result.median(key))} with {result.label_in_sentence(key)}"


def _describe_alternatives(result: ExperimentResult, comparisons: Sequence[Comparison]) -> str:
    """Return a clause for each way in which several arms differ from their baseline."""
    clauses = []
    for change, verb in VERBS.items():
        alike = [comparison for comparison in comparisons if comparison.change == change]
        if alike:
            clauses.append(f"{verb} {_describe_alike(result, alike)}")
    return ", and ".join(clauses)


def _describe_alike(result: ExperimentResult, alike: Sequence[Comparison]) -> str:
    """Describe arms that changed in the same way, to follow a verb such as "rose"."""
    change = alike[0].change
    has_moved = change in ("rose", "fell")

    if len(alike) <= MAX_NAMED_ARMS:
        if has_moved:
            return format_list(f"to {_describe_point(result, arm.key)}" for arm in alike)
        return format_list((f"with {result.label_in_sentence(arm.key)}" for arm in alike), "or")

    cases = f"in {len(alike)} other cases"
    if not has_moved:
        return cases

    farthest = max(alike, key=lambda comparison: comparison.factor)
    extent = "as much as" if change == "rose" else "as little as"
    return f"{cases}, to {extent} {_describe_point(result, farthest.key)}"
