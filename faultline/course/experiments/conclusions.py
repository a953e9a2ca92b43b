"""Compare an experiment's arms, and draw a conclusion from their measurements."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from math import ceil, comb, inf
from typing import Literal, NamedTuple

from faultline.course.experiments.experiment_result import BUSY, WORDS_COUNTED, ExperimentResult
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural, sentence

Finding = Literal["yes", "no", "not clear"]
#: The target confidence level for intervals. Reaching it takes at least six runs.
CONFIDENCE = 0.95
#: The prefix for problems that make a run inconclusive rather than wrong.
UNKNOWN = "unknown"
#: Ratios below MIN_RATIO are treated as no difference. If the whole confidence interval is above 1,
#: the threshold drops to MIN_CLEAR_RATIO.
MIN_RATIO, MIN_CLEAR_RATIO = 1.1, 1.05
#: The mark for figures with too much background load, and the footnote for tables and charts.
BUSY_MARK = "†"
BUSY_NOTE = f"{BUSY_MARK} Measured while other programs used more than {BUSY:.0%} of the CPU."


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
    ordered, number = sorted(values), len(values)

    def level(outside: int) -> float:
        return 1 - 2 * sum(comb(number, n) for n in range(outside + 1)) / 2.0**number

    outside = max((n for n in range(number // 2) if level(n) >= CONFIDENCE), default=0)
    return Interval(ordered[outside], ordered[-1 - outside], max(0.0, level(outside)))


class Comparison(NamedTuple):
    """A comparison between one arm and its baseline. ``found`` is the conclusion for this arm."""

    label: str
    base: str
    ratio: float
    interval: Interval
    found: Finding


def compare(result: ExperimentResult) -> list[Comparison]:
    """Compare each arm of an experiment with its baseline.

    Each run is paired with the baseline run from the same round, because both tend to see similar
    background load. Arms with an invalid run are skipped. Return an empty list if the machine was
    too busy.
    """
    if result.is_withheld:
        return []
    found = []
    for label, base in result.base.items():
        pairs = list(zip(result.figures[label], result.figures[base], strict=False))
        if label == base or not pairs or not (result.counts(label) and result.counts(base)):
            continue
        ratios = [a / b if b else inf if a else 1.0 for a, b in pairs]
        ratio, limits = statistics.median(ratios), interval(ratios)
        found.append(Comparison(label, base, ratio, limits, differs(result.yes, ratio, limits)))
    return found


def differs(yes: str, ratio: float, limits: Interval) -> Finding:
    """Decide whether a ratio is clearly above or below 1.

    ``yes`` is the direction to test for, either "higher" or "lower".
    """
    low, high = limits.low, limits.high
    if yes == "lower":
        ratio, low, high = (1 / value if value else inf for value in (ratio, high, low))
    if not limits.level:  # one run
        return "yes" if ratio >= MIN_RATIO else "no"
    if low > 1 and ratio >= MIN_CLEAR_RATIO:
        return "yes"
    return "no" if high < MIN_RATIO else "not clear"


def answer(result: ExperimentResult) -> str:
    """Summarize an experiment: its conclusion, each arm's median and the verification result."""
    if not result.done:
        return "Nothing has been measured yet."
    parts = [f"Completed {plural(result.done, 'run')} so far."]
    if result.complete:
        parts = [conclusion(result), _certainty(result)]
    medians = (
        f'{format_number(statistics.median(values))} for "{result.arm_name(label)}"'
        for label, values in result.figures.items()
        if values
    )
    heading = "Results" if result.runs == 1 else "Median results"
    parts.append(f"{heading} ({result.unit_name}): {format_list(medians)}.")
    if result.disturbed and not result.is_withheld:
        parts.append(f"These measurements are not comparable, because {_busy(result)}.")
    if result.yes != "right" and result.compared:
        parts.append(f"Every word was checked against a serial count, and {_correctness(result)}")
    return " ".join(filter(None, parts))


def conclusion(result: ExperimentResult) -> str:
    """Answer the experiment's question, or return "" if it is not a yes/no question."""
    if result.yes == "right":
        if not result.compared:
            return "No answer: the experiment did not verify any counts."
        word = {"yes": "Yes", "no": "No", "not clear": "No answer"}[verdict_of_counts(result)]
        return f"{word}: {_correctness(result)}"
    if result.code and verdict_of_counts(result) == "no":
        return "The solution did not finish with the right counts, so its speed is not compared."
    if result.is_withheld:
        return (
            f"No answer: {_busy(result)}. Once the machine is idle, run the experiment again to"
            " repeat the affected runs. Until then, the measurements are not comparable."
        )
    comparisons = compare(result) if result.yes else []
    texts = []
    for found in ("yes", "no", "not clear"):
        matching = [item for item in comparisons if item.found == found]
        if arms := [
            _ratio_text(result, item, with_base=at == 0 or item.base != matching[at - 1].base)
            for at, item in enumerate(matching)
        ]:
            texts.append(f"{found.capitalize()}: {format_list(arms)}.")
    return " ".join(texts) or ("No answer." if result.yes else "")


class Verdicts(NamedTuple):
    """A tally of correct, incorrect and inconclusive runs for one arm of an experiment."""

    correct: int
    wrong: int
    unknown: int

    def __str__(self) -> str:
        text = f"{self.correct} of {sum(self)} correct"
        if self.wrong:
            text += f", {self.wrong} wrong"
        if self.unknown:
            text += f", {self.unknown} unknown"
        return text


def verdicts_by_arm(result: ExperimentResult) -> dict[str, Verdicts]:
    """Tally the correct, incorrect and inconclusive runs for each arm of an experiment.

    Return {} if the experiment does not test correctness. Experiments that measure the word counts
    directly need no tally either, because their measurements already show the outcome and some of
    their arms undercount on purpose.
    """
    if result.yes != "right" or not result.compared or result.unit == WORDS_COUNTED:
        return {}
    verdicts = {}
    for label, values in result.figures.items():
        problems = [reason for reason in result.wrong if reason.startswith(f"{label}: ")]
        unknown = sum(map(_is_inconclusive, problems))
        verdicts[label] = Verdicts(len(values) - len(problems), len(problems) - unknown, unknown)
    return verdicts


def _is_inconclusive(reason: str) -> bool:
    return f": {UNKNOWN}: " in reason


def verdict_of_counts(result: ExperimentResult) -> Finding:
    """Return whether the counts were correct in every run."""
    if not all(map(_is_inconclusive, result.wrong)):
        return "no"
    return "yes" if result.compared and not result.wrong else "not clear"


def _busy(result: ExperimentResult) -> str:
    return (
        f"the machine was busy during {len(result.disturbed)} of {plural(result.done, 'run')}."
        f" Other programs used up to {format_share(max(result.shares))} of the CPU"
        f" (the limit is {format_share(BUSY)})"
    )


def format_figure(value: float, *, is_disturbed: bool) -> str:
    """Format a measurement, with a mark if it was taken on a busy machine."""
    return format_number(value) + (BUSY_MARK if is_disturbed else "")


def _ratio_text(result: ExperimentResult, item: Comparison, *, with_base: bool) -> str:
    arm, base = result.arm_name(item.label), result.arm_name(item.base)
    if item.ratio == inf:
        return f'the result was 0 for "{base}" but not for "{arm}"'
    if result.is_duration:
        text = f'"{arm}" took {format_ratio(item.ratio)} times as long'
        baseline = f' as "{base}"'
    else:
        text = f'the result for "{arm}" was {format_ratio(item.ratio)} times as high'
        baseline = f' as for "{base}"'
    if with_base:
        text += baseline
    if item.interval.level:
        low, high, _ = item.interval
        text += f" ({format_ratio(low)} to {format_ratio(high)})"
    return text


def _certainty(result: ExperimentResult) -> str:
    is_wrong = result.code and verdict_of_counts(result) == "no"
    if result.yes == "right" or is_wrong or not (comparisons := compare(result)):
        return ""
    number = min(map(len, filter(None, result.figures.values())))
    if number == 1:
        return "Each arm ran only once, so there is no confidence interval."
    level = min(item.interval.level for item in comparisons)
    return f"The ranges are {level:.0%} confidence intervals, based on {number} runs."


def _correctness(result: ExperimentResult) -> str:
    if result.wrong:
        count = result.done - len(result.wrong)
        problems = " ".join(map(sentence, result.wrong))
        return f"only {count} of {plural(result.done, 'run')} gave a valid result. {problems}"
    runs = {1: "the only run", 2: "both runs"}.get(result.done, f"all {result.done} runs")
    return f"the counts were correct in {runs}."


def format_ratio(value: float) -> str:
    return f"{value:.2f}" if value >= 0.1 or not value else f"{value:.1g}"


def format_share(share: float) -> str:
    """Format a fraction as a whole percentage, rounding up.

    Rounding down could hide the fact that a load is just above the BUSY threshold.
    """
    return f"{ceil(round(100 * share, 1))}%"


def format_number(value: float) -> str:
    """Format a number with three significant digits, or as an integer if it is 100 or more."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
