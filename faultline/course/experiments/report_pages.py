"""Write experiment results as a self-contained HTML page and as Markdown."""

from __future__ import annotations

import shlex
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from math import inf
from pathlib import Path
from textwrap import fill

from faultline.course.experiments.arm_comparison import Comparison, compare, verdicts_by_arm
from faultline.course.experiments.conclusions import BUSY_MARK, answer
from faultline.course.experiments.experiment_result import ExperimentResult, RunId
from faultline.course.experiments.impossible_figures import impossible_figures
from faultline.course.experiments.metric import format_number, format_ratio, format_share
from faultline.course.experiments.theory import describe_prediction, explanation
from faultline_common.reporting.formats import format_times
from faultline_common.reporting.output import with_program_name
from faultline_common.wording import plural

TEMPLATES = Path(__file__).with_name("templates")
TITLE = "Experiment results"
SKIPPED_HEADING = "Skipped questions"
BUILT_IN_CODE = "faultline's own word count"
SETUP_HEADER = ["", "additional setup"]
#: The column at which Markdown paragraphs are wrapped.
MARKDOWN_WIDTH = 115


@dataclass(frozen=True)
class _TimelineImage:
    arm: str
    file_name: str


@dataclass(frozen=True)
class _Section:
    """What a report says about one experiment, as plain text."""

    name: str
    question: str
    answer: str
    explanation: str
    header: list[str]
    rows: list[list[str]]
    method: str
    setup_rows: list[list[str]]
    timelines: list[_TimelineImage]
    command: str


@dataclass(frozen=True)
class _Chapter:
    lab: str
    sections: list[_Section]


def write(folder: Path, results: Sequence[ExperimentResult], skipped: Sequence[str] = ()) -> None:
    """Write report.html, report.md and the charts. ``skipped`` lists unanswered questions."""
    from faultline.course.experiments import plots  # noqa: PLC0415 - matplotlib is slow to import

    for result in results:
        plots.draw(result, folder)
    write_pages(folder, "report", results, skipped)


def write_pages(
    folder: Path, name: str, results: Sequence[ExperimentResult], skipped: Sequence[str]
) -> None:
    """Write NAME.html and NAME.md, using the charts that `write` has drawn."""
    (folder / f"{name}.md").write_text("\n".join(markdown(results, skipped)), "utf-8")
    (folder / f"{name}.html").write_text(_html(folder, results, skipped), "utf-8")


def whose_code(code: str) -> str:
    return f"These experiments measure {code or BUILT_IN_CODE}."


# The two formats.


def markdown(results: Sequence[ExperimentResult], skipped: Sequence[str] = ()) -> Iterator[str]:
    """Yield the parts of a Markdown report, to be joined with newlines."""
    yield f"# {TITLE}\n"
    if results:
        yield f"{whose_code(results[0].code)}\n"

    for chapter in _chapters(results):
        yield f"## {chapter.lab}\n"
        for section in chapter.sections:
            yield from _markdown_section(section)

    if skipped:
        yield f"## {SKIPPED_HEADING}\n"
        for question in skipped:
            yield f"- {question}"


def _markdown_section(section: _Section) -> Iterator[str]:
    yield f"### {section.question}\n"
    yield _markdown_paragraph(section.answer)
    if section.explanation:
        yield _markdown_paragraph(section.explanation)

    yield f"![{section.name}]({section.name}.png)\n"
    yield _markdown_table(section.header, section.rows)
    yield _markdown_paragraph(section.method)
    if section.setup_rows:
        yield _markdown_table(SETUP_HEADER, section.setup_rows)

    for timeline in section.timelines:
        yield f"Timeline with {timeline.arm}:\n"
        yield f"![{timeline.arm}]({timeline.file_name})\n"
    yield f"To reproduce this experiment, run `{section.command}`.\n"


def _markdown_paragraph(text: str) -> str:
    return f"{fill(text, MARKDOWN_WIDTH)}\n"


def _markdown_table(header: list[str], rows: list[list[str]]) -> str:
    rule = ["---"] * len(header)
    return "".join(f"| {' | '.join(cells)} |\n" for cells in (header, rule, *rows))


def _html(folder: Path, results: Sequence[ExperimentResult], skipped: Sequence[str]) -> str:
    """Return the HTML report, with the images in ``folder`` embedded in it."""
    import jinja2  # noqa: PLC0415 - slow to import

    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(TEMPLATES),
        autoescape=True,  # questions, labels and error messages may come from the user
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    return environment.get_template("report.html").render(
        title=TITLE,
        introduction=whose_code(results[0].code) if results else "",
        chapters=_chapters(results),
        setup_header=SETUP_HEADER,
        skipped_heading=SKIPPED_HEADING,
        skipped=skipped,
        image_url=lambda file_name: _data_url(folder / file_name),
    )


def _data_url(image: Path) -> str:
    media_type = "image/svg+xml" if image.suffix == ".svg" else "image/png"
    content = b64encode(image.read_bytes()).decode()
    return f"data:{media_type};base64,{content}"


# The content that they share.


def _chapters(results: Sequence[ExperimentResult]) -> list[_Chapter]:
    """Return a chapter for each series of results that belong to the same lab."""
    chapters = []
    for lab, lab_results in groupby(results, key=lambda result: result.lab):
        chapters.append(_Chapter(lab, [_section(result) for result in lab_results]))
    return chapters


def _section(result: ExperimentResult) -> _Section:
    header, *rows = table(result)
    timelines = [
        _TimelineImage(arm=result.name_in_sentence(key), file_name=result.timelines[key])
        for key in result.figures
        if key in result.timelines
    ]
    return _Section(
        name=result.name,
        question=result.question,
        answer=answer(result),
        explanation=explanation(result),
        header=header,
        rows=rows,
        method=method(result),
        setup_rows=setup_rows(result),
        timelines=timelines,
        command=_command_to_reproduce(result),
    )


def table(result: ExperimentResult) -> list[list[str]]:
    """Return a results table with a header and one row per arm, omitting empty columns."""
    header = [
        "",
        "counts",
        result.metric.heading,
        "individual runs",
        "ratio",
        "baseline",
        "prediction",
        "noise",
        "background CPU load",
        "faults in the last run",
    ]
    comparisons = {comparison.key: comparison for comparison in compare(result)}
    rows = [_table_row(result, key, comparisons.get(key)) for key in result.figures]
    return _without_empty_columns(header, rows)


def _table_row(result: ExperimentResult, key: str, comparison: Comparison | None) -> list[str]:
    """Return the cells for one arm. ``comparison`` is None if the arm has no ratio."""
    verdicts = verdicts_by_arm(result).get(key)
    effects_by_run = result.effects.get(key)
    last_effects = effects_by_run[-1] if effects_by_run else []

    ratio_cell = ""
    baseline_cell = ""
    if comparison is not None and comparison.ratio != inf:  # or else the baseline is zero
        ratio_cell = _ratio_cell(result, comparison)
        baseline_cell = result.arm(comparison.baseline).label

    return [
        result.arm(key).name,
        "" if verdicts is None else str(verdicts),
        _median_cell(result, key),
        _individual_runs_cell(result, key),
        ratio_cell,
        baseline_cell,
        describe_prediction(result, key) if key in result.expected else "",
        _noise_cell(result, key),
        _background_load_cell(result, key),
        "; ".join(last_effects),
    ]


def figures_table(result: ExperimentResult) -> list[list[str]]:
    """Return the columns of `table` that a terminal has room for: the arms and their figures."""
    rows = [["", result.metric.heading]]
    for key in result.figures:
        rows.append([result.arm(key).name, _median_cell(result, key)])
    return rows


def _median_cell(result: ExperimentResult, key: str) -> str:
    median = format_number(result.median(key))
    return _marked(median, is_disturbed=key in result.disturbed_arms)


def _individual_runs_cell(result: ExperimentResult, key: str) -> str:
    values = result.figures[key]
    if len(values) <= 1:  # the median says it all
        return ""

    figures = []
    for round_number, value in enumerate(values):
        is_disturbed = RunId(round_number, key) in result.disturbed_runs
        figures.append(_marked(format_number(value), is_disturbed=is_disturbed))
    return ", ".join(figures)


def _ratio_cell(result: ExperimentResult, comparison: Comparison) -> str:
    ratio = format_ratio(comparison.ratio)
    confidence = comparison.interval
    if confidence.level:
        ratio += f" ({format_ratio(confidence.low)} to {format_ratio(confidence.high)})"

    disturbed = result.disturbed_arms
    is_disturbed = comparison.key in disturbed or comparison.baseline in disturbed
    return _marked(ratio, is_disturbed=is_disturbed)


def _noise_cell(result: ExperimentResult, key: str) -> str:
    remarks = []
    for figure in impossible_figures(result):
        if figure.key != key:
            continue
        if figure.is_ratio:
            remarks.append(f"a ratio of {format_ratio(figure.measured)} is impossible")
        else:
            remarks.append(f"{result.metric.format(figure.measured)} is impossible")
    return "; ".join(remarks)


def _background_load_cell(result: ExperimentResult, key: str) -> str:
    loads = result.others.get(key, [])
    return ", ".join("?" if load is None else format_share(load) for load in loads)


def _marked(figure: str, *, is_disturbed: bool) -> str:
    """Add a mark to a figure if it was measured on a busy machine."""
    return figure + BUSY_MARK if is_disturbed else figure


def _without_empty_columns(header: list[str], rows: list[list[str]]) -> list[list[str]]:
    used_columns = [column for column in range(len(header)) if any(row[column] for row in rows)]
    return [[row[column] for column in used_columns] for row in (header, *rows)]


def method(result: ExperimentResult) -> str:
    """Return the report's "Method" paragraph, which describes how a result was measured."""
    sentences = []
    if result.metric.definition:
        sentences.append(result.metric.definition.removesuffix("."))
    sentences += _describe_setup(result)

    times = format_times(result.runs)
    sentences.append(f"Each arm ran {times}, in random order (seed {result.seed})")
    if result.runs > 1:
        sentences.append(_describe_statistics(result))

    sentences.append(_describe_background_load(result))
    if result.compared:
        sentences.append("Every word was checked against a serial count")

    sentences.append(f"Measured on {result.machine}")
    return f"Method: {'. '.join(sentences)}."


def _describe_setup(result: ExperimentResult) -> list[str]:
    """Return sentences about the conditions that `setup_rows` leaves out."""
    sentences = []
    if result.shared_setup:
        sentences.append(f"All arms shared this setup: {'; '.join(result.shared_setup)}")

    attributed = {condition for setup in result.setups.values() for condition in setup}
    unattributed = [condition for condition in result.conditions if condition not in attributed]
    if unattributed:
        listed = "; ".join(unattributed)
        sentences.append(f"It was not recorded which arms used the following: {listed}")
    return sentences


def setup_rows(result: ExperimentResult) -> list[list[str]]:
    """Return the name and the further conditions of each arm that has more than the shared ones."""
    shared = result.shared_setup

    rows = []
    for key in result.figures:
        setup = result.setups.get(key, [])
        additional = [condition for condition in setup if condition not in shared]
        if additional:
            rows.append([result.arm(key).name, "; ".join(additional)])
    return rows


def _describe_statistics(result: ExperimentResult) -> str:
    text = "Each arm's figure is the median of its runs"
    if comparisons := compare(result):
        level = min(comparison.interval.level for comparison in comparisons)
        text += ". Ratios were computed within each round"
        text += f", and their ranges are {level:.0%} confidence intervals"
    return text


def _describe_background_load(result: ExperimentResult) -> str:
    if not result.background_loads:
        return "The CPU usage of other programs was not measured"

    text = f"Other programs used up to {format_share(max(result.background_loads))} of the CPU"
    if result.estimated:
        text += " (estimated from idle time, so the true figure may be higher)"
    if result.repeated:
        text += f", and {plural(result.repeated, 'run')} had to be repeated due to background load"
    if result.disturbed_runs:
        text += f". Figures marked {BUSY_MARK} were measured while the machine was busy"
    return text


def _command_to_reproduce(result: ExperimentResult) -> str:
    command = f"fab experiment {shlex.quote(result.file or result.name)}"
    if result.quick:
        command += " --quick"
    return with_program_name(f"{command} --runs {result.runs} --seed {result.seed}")
