"""Put the answer to an experiment's question into words."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from math import ceil, inf

from faultline.course.experiments.arm_comparison import Comparison, compare, verdict_of_counts
from faultline.course.experiments.experiment_result import BUSY_THRESHOLD, ExperimentResult
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural, sentence

#: The mark for figures with too much background load, and the footnote for tables and charts.
BUSY_MARK = "†"
BUSY_NOTE = (
    f"{BUSY_MARK} Measured while other programs used more than {BUSY_THRESHOLD:.0%} of the CPU."
)
#: How to answer a question about correctness, for each verdict on the counts.
CORRECTNESS_ANSWERS = {"yes": "Yes", "no": "No", "not clear": "No answer"}


def answer(result: ExperimentResult) -> str:
    """Summarize an experiment: its conclusion, each arm's median and the verification result."""
    if not result.completed_runs:
        return "Nothing has been measured yet."

    if result.is_complete:
        sentences = [conclusion(result), _describe_confidence(result)]
    else:
        sentences = [f"Completed {plural(result.completed_runs, 'run')} so far."]
    sentences.append(_describe_medians(result))

    # Add what the conclusion leaves out, which depends on the kind of question.
    if result.asks_about_correctness:
        sentences.append(_note_about_load(result))
    else:
        sentences.append(_note_about_counts(result))
    return " ".join(text for text in sentences if text)


def _note_about_load(result: ExperimentResult) -> str:
    if not result.disturbed_runs:
        return ""
    return f"These measurements are not comparable, because {_describe_load(result)}."


def _note_about_counts(result: ExperimentResult) -> str:
    if not result.compared:
        return ""
    return f"Every word was checked against a serial count, and {_describe_correctness(result)}"


def conclusion(result: ExperimentResult) -> str:
    """Answer the experiment's question, or return "" if it is not a yes/no question."""
    if result.asks_about_correctness:
        return _conclusion_about_counts(result)
    if _solution_miscounted(result):
        return "The solution did not finish with the right counts, so its speed is not compared."
    if result.is_withheld:
        return (
            f"No answer: {_describe_load(result)}. Once the machine is idle, run the experiment"
            " again to repeat the affected runs. Until then, the measurements are not comparable."
        )

    is_yes_no_question = result.yes != ""  # results from older versions leave this field empty
    if not is_yes_no_question:
        return ""
    return _conclusion_about_ratios(result)


def _solution_miscounted(result: ExperimentResult) -> bool:
    measured_a_solution = bool(result.code)
    return measured_a_solution and verdict_of_counts(result) == "no"


def _conclusion_about_counts(result: ExperimentResult) -> str:
    if not result.compared:
        return "No answer: the experiment did not verify any counts."
    return f"{CORRECTNESS_ANSWERS[verdict_of_counts(result)]}: {_describe_correctness(result)}"


def _conclusion_about_ratios(result: ExperimentResult) -> str:
    """Return a sentence for each finding, which lists the arms that led to it."""
    comparisons = compare(result)
    if not comparisons:
        return "No answer."

    sentences = []
    for finding in ("yes", "no", "not clear"):
        matching = [comparison for comparison in comparisons if comparison.finding == finding]
        if matching:
            sentences.append(f"{finding.capitalize()}: {_describe_ratios(result, matching)}.")
    return " ".join(sentences)


def _describe_ratios(result: ExperimentResult, comparisons: Sequence[Comparison]) -> str:
    """List several comparisons, naming the baseline only when it changes."""
    clauses = []
    previous_baseline = None
    for comparison in comparisons:
        is_new_baseline = comparison.baseline != previous_baseline
        clauses.append(_describe_ratio(result, comparison, name_baseline=is_new_baseline))
        previous_baseline = comparison.baseline
    return format_list(clauses)


def _describe_ratio(
    result: ExperimentResult, comparison: Comparison, *, name_baseline: bool
) -> str:
    """Return a clause such as '"slow" took 1.50 times as long as "fast" (1.40 to 1.60)'."""
    arm = result.arm_name(comparison.label)
    baseline = result.arm_name(comparison.baseline)
    if comparison.ratio == inf:
        return f'the result was 0 for "{baseline}" but not for "{arm}"'

    ratio = format_ratio(comparison.ratio)
    if result.is_duration:
        text = f'"{arm}" took {ratio} times as long'
        as_baseline = f' as "{baseline}"'
    else:
        text = f'the result for "{arm}" was {ratio} times as high'
        as_baseline = f' as for "{baseline}"'

    if name_baseline:
        text += as_baseline

    confidence = comparison.interval
    if confidence.level:
        text += f" ({format_ratio(confidence.low)} to {format_ratio(confidence.high)})"
    return text


def _describe_confidence(result: ExperimentResult) -> str:
    """Explain the ranges that follow the conclusion's ratios, or return "" if there are none."""
    if result.asks_about_correctness or _solution_miscounted(result):
        return ""

    comparisons = compare(result)
    if not comparisons:
        return ""

    runs = min(len(values) for values in result.figures.values() if values)
    if runs == 1:
        return "Each arm ran only once, so there is no confidence interval."

    level = min(comparison.interval.level for comparison in comparisons)
    return f"The ranges are {level:.0%} confidence intervals, based on {runs} runs."


def _describe_medians(result: ExperimentResult) -> str:
    medians = [
        f'{format_number(statistics.median(values))} for "{result.arm_name(label)}"'
        for label, values in result.figures.items()
        if values
    ]
    heading = "Results" if result.runs == 1 else "Median results"
    return f"{heading} ({result.unit_name}): {format_list(medians)}."


def _describe_load(result: ExperimentResult) -> str:
    all_runs = plural(result.completed_runs, "run")
    peak_load = format_share(max(result.background_loads))
    return (
        f"the machine was busy during {len(result.disturbed_runs)} of {all_runs}."
        f" Other programs used up to {peak_load} of the CPU"
        f" (the limit is {format_share(BUSY_THRESHOLD)})"
    )


def _describe_correctness(result: ExperimentResult) -> str:
    """Return the end of a sentence, which says how many runs had the correct counts."""
    runs = result.completed_runs
    if result.wrong:
        valid_runs = runs - len(result.wrong)
        problems = " ".join(sentence(problem) for problem in result.wrong)
        return f"only {valid_runs} of {plural(runs, 'run')} gave a valid result. {problems}"

    if runs == 1:
        return "the counts were correct in the only run."
    if runs == 2:
        return "the counts were correct in both runs."
    return f"the counts were correct in all {runs} runs."


def format_ratio(value: float) -> str:
    """Format a ratio with two decimals, or with one significant digit if it is below 0.1."""
    if value >= 0.1 or value == 0:
        return f"{value:.2f}"
    return f"{value:.1g}"


def format_share(share: float) -> str:
    """Format a fraction as a whole percentage, rounding up.

    Rounding down could hide the fact that a load is just above BUSY_THRESHOLD.
    """
    percent = round(100 * share, 1)  # or 0.07 would give 7.000000000000001, and then 8%
    return f"{ceil(percent)}%"


def format_number(value: float) -> str:
    """Format a number with three significant digits, or as an integer if it is 100 or more."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
