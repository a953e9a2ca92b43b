"""Charts for experiment reports."""

from __future__ import annotations

import statistics
from itertools import cycle
from pathlib import Path
from typing import Any

from matplotlib import rc_context
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.figure import Figure, SubFigure

from faultline.cluster.observe.timeline import timeline_chart
from faultline.course.experiments.conclusions import BUSY_MARK, BUSY_NOTE, Verdicts, verdicts_by_arm
from faultline.course.experiments.experiment_result import Divergence, ExperimentResult

BLUE, DARK, GREY = "#4878a8", "#1f2d3d", "#8a949e"
#: The colors for correct, wrong and inconclusive runs.
VERDICT_COLORS = ("#a8d8b0", "#f09890", "#d0d5da")
FORMATS = ("png", "svg")
#: The height of a footnote.
NOTE_INCHES = 0.25
#: Settings for matplotlib. Math is turned off because a user's label may contain $.
STYLE: dict[Any, bool] = {
    "text.parse_math": False,
    "axes.spines.top": False,
    "axes.spines.right": False,
}
#: The style and width of each replica's line. Replicas on the same side of a partition have the
#: same values, so each line must leave the earlier ones visible.
REPLICA_LINES = (("-", 4.0), ("-", 1.8), ("--", 1.8))


def draw(result: ExperimentResult, folder: Path) -> None:
    """Save a result's chart as both PNG and SVG."""
    with rc_context(STYLE):
        figure = _speed_up(result) if result.speed_up else _comparison(result)
        if result.disturbed:
            figure.set_figheight(figure.get_figheight() + NOTE_INCHES)
            figure.supxlabel(BUSY_NOTE, x=0.01, ha="left", fontsize="small")
        for suffix in FORMATS:
            figure.savefig(folder / f"{result.name}.{suffix}")


def _mark(result: ExperimentResult, label: str) -> str:
    """Return the mark for an arm that was measured on a busy machine, or an empty string."""
    return BUSY_MARK if label in result.disturbed_arms else ""


def _comparison(result: ExperimentResult) -> Figure:
    """Draw a bar for each arm, below the replicas' divergence if that was recorded."""
    heights = [0.8 + 0.38 * len(result.figures)]
    if result.divergence:
        heights.insert(0, 1.1 + 1.7 * len(result.divergence))
    figure = Figure(figsize=(8, sum(heights)), dpi=110, layout="constrained")
    parts = figure.subfigures(len(heights), squeeze=False, height_ratios=heights)[:, 0]
    if result.divergence:
        _divergence(parts[0], result)
    _bars(parts[-1], result)
    return figure


def _divergence(figure: SubFigure, result: ExperimentResult) -> None:
    """Draw a panel for each arm, all on the same scale and with one legend."""
    labels = [label for label in result.figures if label in result.divergence]
    panels = figure.subplots(len(labels), sharex=True, sharey=True, squeeze=False)[:, 0]
    legend: dict[str, Artist] = {}
    for axes, label in zip(panels, labels, strict=True):
        _missing_splits(axes, result.divergence[label])
        axes.set_title(result.arm_name(label), loc="left", fontsize="medium")
        handles, names = axes.get_legend_handles_labels()
        legend |= dict(zip(names, handles, strict=True))
    panels[-1].set(xlabel="seconds since the job started", xlim=(0, None))
    figure.supylabel("splits missing from each replica", fontsize="medium")
    figure.legend(legend.values(), legend, loc="outside upper center", ncols=3, frameon=False)


def _missing_splits(axes: Axes, run: Divergence) -> None:
    """Plot each replica's missing splits over time, with the events that explain them."""
    styles = zip(run["missing"].items(), cycle(timeline_chart.HOSTS), cycle(REPLICA_LINES))
    for (host, missing), color, (style, width) in styles:
        values = [timeline_chart.NAN if value is None else value for value in missing]
        axes.plot([0, *run["seconds"]], [0, *values], style, color=color, lw=width, label=host)
    top = axes.get_xaxis_transform()  # x is in seconds, and y is a fraction of the height
    for cut in run["partitions"]:
        axes.axvspan(cut["at"], cut["until"], color=GREY, alpha=0.2, lw=0, label="partition")
        axes.text(cut["at"], 0.92, f" {cut['host']} isolated", va="center", transform=top)
        if cut["healed"]:
            axes.axvline(cut["until"], ymax=0.85, color=DARK, ls=":", label="partition healed")
    for label, marker, times in (
        ("repair after healing", "^", run["repairs"]),
        ("a host adopts the other side's splits", "s", run["adoptions"]),
    ):
        if times:
            axes.plot(times, [0.05] * len(times), marker, color=DARK, transform=top, label=label)
    axes.locator_params(nbins=5, axis="y", integer=True)
    axes.margins(y=0.2)


def _bars(figure: SubFigure, result: ExperimentResult) -> None:
    labels = list(result.figures)[::-1]
    if verdicts := verdicts_by_arm(result):
        left, axes = figure.subplots(1, 2, sharey=True)
        _verdict_bars(left, [verdicts[label] for label in labels])
    else:
        axes = figure.subplots()
    for position, label in enumerate(labels):
        values = result.figures[label]
        axes.barh(position, statistics.median(values), color=BLUE, alpha=0.75)
        axes.plot(values, [position] * len(values), "o", color=DARK, markersize=4)
    names = [result.arm_name(label) + _mark(result, label) for label in labels]
    axes.set_yticks(range(len(labels)), names)
    axes.set_xlabel(result.unit_name)


def _verdict_bars(axes: Axes, arms: list[Verdicts]) -> None:
    """Draw a stacked bar chart of each arm's correct, wrong and inconclusive runs."""
    for position, verdicts in enumerate(arms):
        starts = [0, verdicts.correct, verdicts.correct + verdicts.wrong]
        axes.barh(position, list(verdicts), left=starts, color=VERDICT_COLORS)
        axes.text(sum(verdicts) / 2, position, str(verdicts), ha="center", va="center", color=DARK)
    axes.locator_params(axis="x", integer=True)
    axes.set_xlabel("runs checked against a serial count")


def _speed_up(result: ExperimentResult) -> Figure:
    """Plot speed-up and efficiency against the number of workers, alongside the ideal values."""
    workers = [int(label.split()[0]) for label in result.figures]
    ticks = [label.split()[0] + _mark(result, label) for label in result.figures]
    figure = Figure(figsize=(8, 3.6), dpi=110, layout="constrained")
    # The figures are efficiencies, so each one is a fraction of the ideal value in both panels.
    ideals = {"speed-up Ts / Tp": workers, "efficiency Ts / (p Tp)": [1] * len(workers)}
    for axes, (title, ideal) in zip(figure.subplots(1, 2), ideals.items(), strict=True):
        runs = [
            [best * value for value in values]
            for best, values in zip(ideal, result.figures.values(), strict=True)
        ]
        axes.plot(workers, ideal, "--", color=GREY, label="ideal")
        axes.plot(workers, [*map(statistics.median, runs)], color=BLUE, label="median")
        for number, values in zip(workers, runs, strict=True):
            axes.plot([number] * len(values), values, "o", color=DARK, markersize=4)
        axes.set(xlabel="number of workers (p)", ylabel=title, ylim=(0, None))
        axes.set_xticks(workers, ticks)
        axes.legend(frameon=False)
    return figure
