"""Write experiment results as a self-contained HTML page and as Markdown."""

from __future__ import annotations

import shlex
import statistics
from base64 import b64encode
from collections.abc import Iterator, Sequence
from html import escape
from itertools import groupby
from pathlib import Path
from textwrap import fill

from faultline.course.experiments import conclusions
from faultline.course.experiments.conclusions import (
    BUSY_MARK,
    format_figure,
    format_ratio,
    format_share,
)
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.theory import explanation
from faultline_common.reporting.formats import format_times
from faultline_common.reporting.output import with_program_name
from faultline_common.wording import plural

PAGE = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>{title}</title>
<meta name="viewport" content="width=device-width">
<style>
body {{ font: 16px/1.5 sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem }}
h3 {{ margin-top: 2.5rem }} code {{ background: #eef1f4; padding: 0 .3em }}
img {{ max-width: 100% }}
table {{ border-collapse: collapse }} th, td {{ border: 1px solid #ccd; padding: .2em .6em }}
th {{ text-align: left }}
</style></head>
<body>{body}</body></html>
"""
TITLE, SKIPPED, OURS = "Experiment results", "Skipped questions", "faultline's own word count"
#: The column at which Markdown paragraphs are wrapped.
WIDTH = 115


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
    body = "\n".join(_html(folder, results, skipped))
    (folder / f"{name}.html").write_text(PAGE.format(title=TITLE, body=body), "utf-8")


def whose_code(code: str) -> str:
    return f"These experiments measure {code or OURS}."


def markdown(results: Sequence[ExperimentResult], skipped: Sequence[str] = ()) -> Iterator[str]:
    yield f"# {TITLE}\n"
    yield from (f"{whose_code(result.code)}\n" for result in results[:1])
    for lab, of_lab in groupby(results, key=lambda result: result.lab):
        yield f"## {lab}\n"
        for result in of_lab:
            yield f"### {result.question}\n\n{fill(conclusions.answer(result), WIDTH)}\n"
            if why := explanation(result):
                yield f"{fill(why, WIDTH)}\n"
            yield f"![{result.name}]({result.name}.png)\n"
            header, *rows = table(result)
            yield f"| {' | '.join(header)} |\n|{' --- |' * len(header)}"
            yield from (f"| {' | '.join(row)} |" for row in rows)
            yield f"\n{fill(method(result), WIDTH)}\n"
            for label, picture in _timelines(result):
                yield f'Timeline for "{label}":\n\n![{label}]({picture})\n'
            yield f"To reproduce this experiment, run `{_command(result)}`.\n"
    if skipped:
        yield f"## {SKIPPED}\n"
        yield from (f"- {text}" for text in skipped)


def _html(
    folder: Path, results: Sequence[ExperimentResult], skipped: Sequence[str]
) -> Iterator[str]:
    yield f"<h1>{TITLE}</h1>"
    yield from (f"<p>{escape(whose_code(result.code))}</p>" for result in results[:1])
    for lab, of_lab in groupby(results, key=lambda result: result.lab):
        yield f"<h2>{escape(lab)}</h2>"
        for result in of_lab:
            yield f'<h3 id="{escape(result.name)}">{escape(result.question)}</h3>'
            yield f"<p>{escape(conclusions.answer(result))}</p>"
            if why := explanation(result):
                yield f"<p>{escape(why)}</p>"
            yield _image(folder / f"{result.name}.svg", result.name)
            header, *rows = table(result)
            yield f"<table><tr><th>{'<th>'.join(map(escape, header))}</tr>"
            yield from (f"<tr><td>{'<td>'.join(map(escape, row))}</tr>" for row in rows)
            yield f"</table><p>{escape(method(result))}</p>"
            for label, picture in _timelines(result):
                yield f'<p>Timeline for "{escape(label)}":</p>'
                yield _image(folder / picture, label)
            command = escape(_command(result))
            yield f"<p>To reproduce this experiment, run <code>{command}</code>.</p>"
    if skipped:
        yield f"<h2>{SKIPPED}</h2><ul>{''.join(f'<li>{escape(text)}' for text in skipped)}</ul>"


def _image(path: Path, text: str) -> str:
    kind = "svg+xml" if path.suffix == ".svg" else "png"
    packed = b64encode(path.read_bytes()).decode()
    return f'<img alt="{escape(text)}" src="data:image/{kind};base64,{packed}">'


def table(result: ExperimentResult) -> list[list[str]]:
    """Return a results table with a header and one row per arm, omitting empty columns."""
    ratios = {item.label: item for item in conclusions.compare(result)}
    verdicts = conclusions.verdicts_by_arm(result)
    rows = [["", "counts", result.unit_name, "individual runs", "ratio", "baseline"]]
    rows[0] += ["background CPU load", "faults in the last run"]
    for label, values in result.figures.items():
        item = ratios.get(label)
        met = result.effects.get(label) or [[]]
        shares = result.others.get(label, [])
        runs = [
            format_figure(value, is_disturbed=(number, label) in result.disturbed)
            for number, value in enumerate(values)
        ]
        row = [
            result.arm_name(label),
            str(verdicts.get(label, "")),
            format_figure(statistics.median(values), is_disturbed=label in result.disturbed_arms),
            ", ".join(runs) if len(runs) > 1 else "",
            _marked_ratio(result, item) if item else "",
            result.arm_name(item.base) if item else "",
            ", ".join("?" if share is None else format_share(share) for share in shares),
            "; ".join(met[-1]),
        ]
        rows.append(row)
    kept = [number for number in range(len(rows[0])) if any(row[number] for row in rows[1:])]
    return [[row[number] for number in kept] for row in rows]


def _marked_ratio(result: ExperimentResult, comparison: conclusions.Comparison) -> str:
    is_disturbed = result.disturbed_arms & {comparison.label, comparison.base}
    return format_ratio(comparison.ratio) + (BUSY_MARK if is_disturbed else "")


def method(result: ExperimentResult) -> str:
    """Return the report's "Method" paragraph, which describes how a result was measured."""
    sentences = [
        *([f"The setup was {'; '.join(result.conditions)}"] if result.conditions else []),
        f"The arms ran {format_times(result.runs)} each, in random order (seed {result.seed})",
        *(["Ratios were computed within each round"] if conclusions.compare(result) else []),
        _background_load(result),
        *(["Every word was checked against a serial count"] if result.compared else []),
        f"Measured on {result.machine}",
    ]
    return f"Method: {'. '.join(sentences)}."


def _background_load(result: ExperimentResult) -> str:
    if not result.shares:
        return "The CPU usage of other programs was not measured"
    text = f"Other programs used up to {format_share(max(result.shares))} of the CPU"
    if result.estimated:
        text += " (estimated from idle time, so the true figure may be higher)"
    if result.repeated:
        text += f", and {plural(result.repeated, 'run')} had to be repeated due to background load"
    if result.disturbed:
        text += f". Figures marked {BUSY_MARK} were measured while the machine was busy"
    return text


def _timelines(result: ExperimentResult) -> list[tuple[str, str]]:
    """Return an (arm name, image file name) pair for each timeline chart in a result."""
    arms = [arm for arm in result.figures if arm in result.timelines]
    return [(result.arm_name(arm), result.timelines[arm]) for arm in arms]


def _command(result: ExperimentResult) -> str:
    quick = " --quick" if result.quick else ""
    name = shlex.quote(result.file or result.name)
    return with_program_name(
        f"fab experiment {name}{quick} --runs {result.runs} --seed {result.seed}"
    )
