"""Charts for experiment reports."""

from __future__ import annotations

import statistics
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

from matplotlib import rc_context
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.figure import Figure, SubFigure

from faultline.cluster.observe.timeline import timeline_chart
from faultline.course.experiments.arm_comparison import Verdicts, verdicts_by_arm
from faultline.course.experiments.conclusions import BUSY_MARK, BUSY_NOTE
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.replica_divergence import Divergence

BLUE = "#4878a8"
DARK = "#1f2d3d"
GREY = "#8a949e"
#: The colors for correct, wrong and inconclusive runs.
VERDICT_COLORS = ("#a8d8b0", "#f09890", "#d0d5da")
FORMATS = ("png", "svg")
DPI = 110
WIDTH_INCHES = 8
#: The heights of a chart's parts. Its margins hold the axis labels and the legend.
BAR_INCHES = 0.38
BAR_MARGIN_INCHES = 0.8
DIVERGENCE_PANEL_INCHES = 1.7
DIVERGENCE_MARGIN_INCHES = 1.1
SPEED_UP_INCHES = 3.6
FOOTNOTE_INCHES = 0.25
#: Where to draw in a panel of divergence, as fractions of its height.
PARTITION_LABEL_HEIGHT = 0.92
HEALING_LINE_HEIGHT = 0.85
EVENT_MARKER_HEIGHT = 0.05
#: Settings for matplotlib. Math is turned off because a user's label may contain $.
STYLE: dict[Any, bool] = {
    "text.parse_math": False,
    "axes.spines.top": False,
    "axes.spines.right": False,
}


class _LineStyle(NamedTuple):
    dashes: str
    width: float


#: Replicas on the same side of a partition have the same values, so each replica's line must leave
#: the earlier ones visible.
REPLICA_LINES = (_LineStyle("-", 4.0), _LineStyle("-", 1.8), _LineStyle("--", 1.8))


def draw(result: ExperimentResult, folder: Path) -> None:
    """Save a result's chart as both PNG and SVG."""
    with rc_context(STYLE):
        figure = _speed_up_chart(result) if result.speed_up else _comparison_chart(result)
        if result.disturbed_runs:
            figure.set_figheight(figure.get_figheight() + FOOTNOTE_INCHES)
            figure.supxlabel(BUSY_NOTE, x=0.01, ha="left", fontsize="small")

        for suffix in FORMATS:
            figure.savefig(folder / f"{result.name}.{suffix}")


def _new_figure(height_inches: float) -> Figure:
    return Figure(figsize=(WIDTH_INCHES, height_inches), dpi=DPI, layout="constrained")


def _busy_mark(result: ExperimentResult, label: str) -> str:
    """Return the mark for an arm that was measured on a busy machine, or an empty string."""
    return BUSY_MARK if label in result.disturbed_arms else ""


def _comparison_chart(result: ExperimentResult) -> Figure:
    """Draw a bar for each arm, below the replicas' divergence if that was recorded."""
    bars_height = BAR_MARGIN_INCHES + BAR_INCHES * len(result.figures)
    if not result.divergence:
        figure, (bars,) = _stacked_figure([bars_height])
        _draw_bars(bars, result)
        return figure

    panels_height = DIVERGENCE_MARGIN_INCHES + DIVERGENCE_PANEL_INCHES * len(result.divergence)
    figure, (panels, bars) = _stacked_figure([panels_height, bars_height])
    _draw_divergence(panels, result)
    _draw_bars(bars, result)
    return figure


def _stacked_figure(heights: list[float]) -> tuple[Figure, list[SubFigure]]:
    """Return a new figure and its parts from top to bottom, given their heights in inches."""
    figure = _new_figure(sum(heights))
    grid = figure.subfigures(len(heights), squeeze=False, height_ratios=heights)
    return figure, list(grid.flatten())


def _draw_divergence(figure: SubFigure, result: ExperimentResult) -> None:
    """Draw a panel for each arm, all on the same scale and with one legend."""
    labels = [label for label in result.figures if label in result.divergence]
    panels = figure.subplots(len(labels), sharex=True, sharey=True, squeeze=False).flatten()

    legend: dict[str, Artist] = {}  # keyed by name, so that each entry appears only once
    for axes, label in zip(panels, labels, strict=True):
        _draw_divergence_panel(axes, result.divergence[label])
        axes.set_title(result.arm_name(label), loc="left", fontsize="medium")
        handles, names = axes.get_legend_handles_labels()
        legend.update(zip(names, handles, strict=True))

    panels[-1].set(xlabel="seconds since the job started", xlim=(0, None))
    figure.supylabel("splits missing from each replica", fontsize="medium")
    figure.legend(
        legend.values(), legend.keys(), loc="outside upper center", ncols=3, frameon=False
    )


def _draw_divergence_panel(axes: Axes, divergence: Divergence) -> None:
    """Plot each replica's missing splits over time, with the events that explain them."""
    _draw_missing_splits(axes, divergence)
    _draw_partitions(axes, divergence)
    _draw_events(axes, divergence["repairs"], marker="^", label="repair after healing")
    _draw_events(
        axes, divergence["adoptions"], marker="s", label="a host adopts the other side's splits"
    )

    axes.locator_params(nbins=5, axis="y", integer=True)
    axes.margins(y=0.2)


def _draw_missing_splits(axes: Axes, divergence: Divergence) -> None:
    """Plot how many splits each replica was missing, with gaps where nothing was measured."""
    seconds = [0, *divergence["seconds"]]
    colors = cycle(timeline_chart.HOSTS)
    styles = cycle(REPLICA_LINES)

    for host, missing in divergence["missing"].items():
        measured = [timeline_chart.NAN if value is None else value for value in missing]
        splits = [0, *measured]  # no splits are missing when the job starts
        color = next(colors)
        style = next(styles)
        axes.plot(seconds, splits, style.dashes, color=color, lw=style.width, label=host)


def _draw_partitions(axes: Axes, divergence: Divergence) -> None:
    """Shade and label each partition, and draw a dotted line where it healed."""
    transform = axes.get_xaxis_transform()  # x is in seconds, and y is a fraction of the height
    for partition in divergence["partitions"]:
        start = partition["at"]
        end = partition["until"]
        caption = f" {partition['host']} isolated"

        axes.axvspan(start, end, color=GREY, alpha=0.2, lw=0, label="partition")
        axes.text(start, PARTITION_LABEL_HEIGHT, caption, va="center", transform=transform)
        if partition["healed"]:
            axes.axvline(
                end, ymax=HEALING_LINE_HEIGHT, color=DARK, ls=":", label="partition healed"
            )


def _draw_events(axes: Axes, times: list[float], marker: str, label: str) -> None:
    """Draw a marker just above the time axis at each of the ``times``."""
    if not times:  # keep the label out of the legend
        return

    heights = [EVENT_MARKER_HEIGHT] * len(times)
    axes.plot(times, heights, marker, color=DARK, transform=axes.get_xaxis_transform(), label=label)


def _draw_bars(figure: SubFigure, result: ExperimentResult) -> None:
    """Draw each arm's median as a bar and its runs as dots, next to its verdicts if it has any."""
    labels = list(reversed(result.figures))  # matplotlib draws the first bar at the bottom
    if verdicts := verdicts_by_arm(result):
        verdict_axes, axes = figure.subplots(1, 2, sharey=True)
        _draw_verdict_bars(verdict_axes, [verdicts[label] for label in labels])
    else:
        axes = figure.subplots()

    for position, label in enumerate(labels):
        values = result.figures[label]
        axes.barh(position, statistics.median(values), color=BLUE, alpha=0.75)
        axes.plot(values, [position] * len(values), "o", color=DARK, markersize=4)

    names = [result.arm_name(label) + _busy_mark(result, label) for label in labels]
    axes.set_yticks(range(len(labels)), names)
    axes.set_xlabel(result.unit_name)


def _draw_verdict_bars(axes: Axes, arms: list[Verdicts]) -> None:
    """Draw a stacked bar chart of each arm's correct, wrong and inconclusive runs."""
    for position, verdicts in enumerate(arms):
        widths = [verdicts.correct, verdicts.wrong, verdicts.unknown]
        starts = [0, verdicts.correct, verdicts.correct + verdicts.wrong]
        axes.barh(position, widths, left=starts, color=VERDICT_COLORS)
        axes.text(verdicts.total / 2, position, str(verdicts), ha="center", va="center", color=DARK)

    axes.locator_params(axis="x", integer=True)
    axes.set_xlabel("runs checked against a serial count")


def _speed_up_chart(result: ExperimentResult) -> Figure:
    """Plot speed-up and efficiency against the number of workers, alongside the ideal values."""
    workers = [int(_first_word(label)) for label in result.figures]
    figure = _new_figure(SPEED_UP_INCHES)
    speed_up_axes, efficiency_axes = figure.subplots(1, 2)

    ideal_speed_ups = workers  # p workers are p times as fast
    ideal_efficiencies = [1] * len(workers)
    _draw_against_ideal(speed_up_axes, result, workers, ideal_speed_ups, "speed-up Ts / Tp")
    _draw_against_ideal(
        efficiency_axes, result, workers, ideal_efficiencies, "efficiency Ts / (p Tp)"
    )
    return figure


def _draw_against_ideal(
    axes: Axes, result: ExperimentResult, workers: list[int], ideals: list[int], title: str
) -> None:
    """Plot the ideal value for each number of workers, and what the runs achieved."""
    # The figures are efficiencies, so each one is a fraction of the ideal value.
    runs_by_arm = []
    for ideal, efficiencies in zip(ideals, result.figures.values(), strict=True):
        runs_by_arm.append([ideal * efficiency for efficiency in efficiencies])
    medians = [statistics.median(runs) for runs in runs_by_arm]

    axes.plot(workers, ideals, "--", color=GREY, label="ideal")
    axes.plot(workers, medians, color=BLUE, label="median")
    for worker_count, runs in zip(workers, runs_by_arm, strict=True):
        axes.plot([worker_count] * len(runs), runs, "o", color=DARK, markersize=4)

    ticks = [_first_word(label) + _busy_mark(result, label) for label in result.figures]
    axes.set(xlabel="number of workers (p)", ylabel=title, ylim=(0, None))
    axes.set_xticks(workers, ticks)
    axes.legend(frameon=False)


def _first_word(label: str) -> str:
    return label.split(maxsplit=1)[0]
