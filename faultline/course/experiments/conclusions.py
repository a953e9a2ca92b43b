"""Put the answer to an experiment's question into words."""

from __future__ import annotations

from collections.abc import Sequence

from faultline.course.experiments.arm_comparison import Finding, verdict_of_counts
from faultline.course.experiments.experiment_result import BUSY_THRESHOLD, ExperimentResult
from faultline.course.experiments.impossible_figures import ImpossibleFigure, impossible_figures
from faultline.course.experiments.metric import format_ratio, format_share
from faultline.course.experiments.trend_sentences import capitalize, describe_trends
from faultline.course.experiments.trends import find_trends
from faultline_common.wording import plural, sentence

#: The mark for figures with too much background load, and the footnote for tables and charts.
BUSY_MARK = "†"
BUSY_NOTE = (
    f"{BUSY_MARK} Measured while other programs used more than {BUSY_THRESHOLD:.0%} of the CPU."
)
#: How to answer a question about correctness, for each verdict on the counts.
CORRECTNESS_ANSWERS = {"yes": "Yes", "no": "No", "not clear": "No answer"}


def answer(result: ExperimentResult) -> str:
    """Answer an experiment's question, and say how far the figures and counts can be trusted."""
    if not result.completed_runs:
        return "Nothing has been measured yet."
    if not result.is_complete:
        return f"Completed {plural(result.completed_runs, 'run')} so far."

    # Add what the conclusion leaves out, which depends on the kind of question.
    sentences = [conclusion(result)]
    if result.asks_about_correctness:
        sentences += [_note_about_figures(result), _note_about_noise(result)]
    else:
        sentences += [_note_about_noise(result), _note_about_counts(result)]
    return " ".join(text for text in sentences if text)


def _note_about_figures(result: ExperimentResult) -> str:
    if result.disturbed_runs:
        return f"The figures are not comparable, because {_describe_load(result)}."
    if result.measures_counts:  # their trend means nothing, because some arms undercount on purpose
        return ""
    return capitalize(_describe_figures(result))


def _note_about_noise(result: ExperimentResult) -> str:
    """Point out the worst of the impossible figures. The table has all of them."""
    impossible = impossible_figures(result)
    if not impossible:
        return ""

    worst = max(impossible, key=lambda figure: figure.excess)
    return capitalize(_describe_impossible(result, worst))


def _note_about_counts(result: ExperimentResult) -> str:
    if not result.compared:
        return ""
    return capitalize(_describe_correctness(result))


def conclusion(result: ExperimentResult) -> str:
    """Answer the experiment's question."""
    if result.asks_about_correctness:
        return _conclusion_about_counts(result)
    if _solution_miscounted(result):
        return "The solution did not finish with the right counts, so its speed is not compared."
    if result.is_withheld:
        return (
            f"No answer: {_describe_load(result)}. Once the machine is idle, run the experiment"
            " again to repeat the affected runs. Until then, the measurements are not comparable."
        )

    findings = [finding for trend in find_trends(result) for finding in trend.findings]
    if not findings:
        return "No answer."

    is_yes_no_question = result.yes != ""
    if not is_yes_no_question:
        return capitalize(_describe_figures(result))
    return f"{_short_answer(findings)}: {_describe_figures(result)}"


def _solution_miscounted(result: ExperimentResult) -> bool:
    measured_a_solution = bool(result.code)
    return measured_a_solution and verdict_of_counts(result) == "no"


def _conclusion_about_counts(result: ExperimentResult) -> str:
    if not result.compared:
        return "No answer: the experiment did not verify any counts."
    return f"{CORRECTNESS_ANSWERS[verdict_of_counts(result)]}: {_describe_correctness(result)}"


def _short_answer(findings: Sequence[Finding]) -> str:
    if all(finding == "yes" for finding in findings):
        return "Yes"
    if "yes" in findings:
        return "In some cases"
    if "not clear" in findings:
        return "Not clear"
    return "No"


def _describe_figures(result: ExperimentResult) -> str:
    """Describe the trends, starting in lowercase, or return "" if there are none."""
    text = describe_trends(result, find_trends(result))
    if text and result.runs == 1:
        text += " Each case was measured only once."
    return text


def _describe_impossible(result: ExperimentResult, figure: ImpossibleFigure) -> str:
    """Return a sentence that says why a figure must be noise."""
    metric = result.metric
    arm = result.name_in_sentence(figure.key)

    if not figure.is_ratio:
        side = "above" if figure.measured > figure.limit else "below"
        return (
            f"{metric.name} cannot be {side} {metric.format(figure.limit)} with {arm}, so the "
            f"figure of {metric.format(figure.measured)} is noise."
        )

    baseline = result.label_in_sentence(result.base[figure.key])
    if figure.limit == 1:
        bound = f"lower with {arm} than with {baseline}"
    else:
        bound = f"less than {format_ratio(figure.limit)} times the baseline with {arm}"
    ratio = format_ratio(figure.measured)
    return f"{metric.name} should never be {bound}, so the ratio of {ratio} is noise."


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
        problems = " ".join(describe_problems(result))
        return f"only {valid_runs} of {plural(runs, 'run')} gave a valid result. {problems}"

    if runs == 1:
        return "the counts were correct in the only run."
    if runs == 2:
        return "the counts were correct in both runs."
    return f"the counts were correct in all {runs} runs."


def describe_problems(result: ExperimentResult) -> list[str]:
    """Return a sentence for each run that was wrong or inconclusive, which names its arm."""
    sentences = []
    for key in result.figures:
        for problem in result.problems_of(key):
            reason = problem.removeprefix(f"{key}: ")
            sentences.append(sentence(f"With {result.name_in_sentence(key)}: {reason}"))
    return sentences
