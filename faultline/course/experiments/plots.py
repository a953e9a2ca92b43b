"""Charts for experiment reports."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

from matplotlib import rc_context
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.figure import Figure, SubFigure
from matplotlib.ticker import MaxNLocator, NullLocator

from faultline.cluster.observe.timeline import timeline_chart
from faultline.cluster.observe.timeline.glyphs import legible_text
from faultline.course.experiments.arm_comparison import Verdicts, verdicts_by_arm
from faultline.course.experiments.conclusions import BUSY_MARK, BUSY_NOTE
from faultline.course.experiments.experiment_result import ExperimentResult
from faultline.course.experiments.impossible_figures import impossible_figures
from faultline.course.experiments.replica_divergence import Divergence

BLUE = "#4878a8"
DARK = "#1f2d3d"
GREY = "#8a949e"
ORANGE = "#d08030"
GREEN = "#509060"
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
CURVE_INCHES = 3.6
FOOTNOTE_INCHES = 0.25
#: An axis is logarithmic if its largest value is at least this many times its smallest.
LOG_QUANTITY_SPREAD = 20
LOG_FIGURE_SPREAD = 200
#: The least distance between two ticks, as a fraction of the axis.
MIN_TICK_DISTANCE = 0.04
#: The height of a linear axis, relative to the largest figure.
HEADROOM = 1.15
#: Where to draw in a panel of divergence, as fractions of its height.
PARTITION_LABEL_HEIGHT = 0.92
HEALING_LINE_HEIGHT = 0.85
EVENT_MARKER_HEIGHT = 0.05


class _LineStyle(NamedTuple):
    dashes: str
    width: float


class _CurveStyle(NamedTuple):
    color: str
    dashes: str


class _Panel(NamedTuple):
    """A part of a chart, with its height in inches."""

    height: float
    draw: Callable[[SubFigure, ExperimentResult], None]


#: Two curves may coincide, so they differ in their dashes as well as in color.
CURVE_STYLES = (_CurveStyle(BLUE, "-"), _CurveStyle(ORANGE, "--"), _CurveStyle(GREEN, "-."))
#: Replicas on the same side of a partition have the same values, so each replica's line must leave
#: the earlier ones visible.
REPLICA_LINES = (_LineStyle("-", 4.0), _LineStyle("-", 1.8), _LineStyle("--", 1.8))


def draw(result: ExperimentResult, folder: Path) -> None:
    """Save a result's chart as both PNG and SVG."""
    # Math is turned off because a user's label may contain $.
    with rc_context(
        {"text.parse_math": False, "axes.spines.top": False, "axes.spines.right": False}
    ):
        figure = _chart(result)
        if result.disturbed_runs:
            figure.set_figheight(figure.get_figheight() + FOOTNOTE_INCHES)
            figure.supxlabel(BUSY_NOTE, x=0.01, ha="left", fontsize="small")

        with legible_text(figure):
            for suffix in FORMATS:
                figure.savefig(folder / f"{result.name}.{suffix}")


def _busy_mark(result: ExperimentResult, key: str) -> str:
    """Return the mark for an arm that was measured on a busy machine, or an empty string."""
    return BUSY_MARK if key in result.disturbed_arms else ""


def _chart(result: ExperimentResult) -> Figure:
    panels = _panels(result)
    heights = [panel.height for panel in panels]

    figure = Figure(figsize=(WIDTH_INCHES, sum(heights)), dpi=DPI, layout="constrained")
    parts = figure.subfigures(len(panels), squeeze=False, height_ratios=heights).flatten()
    for panel, part in zip(panels, parts, strict=True):
        panel.draw(part, result)
    return figure


def _panels(result: ExperimentResult) -> list[_Panel]:
    """Choose the parts of a result's chart, from top to bottom."""
    panels = []
    if result.divergence:
        height = DIVERGENCE_MARGIN_INCHES + DIVERGENCE_PANEL_INCHES * len(result.divergence)
        panels.append(_Panel(height, _draw_divergence))

    bars_height = BAR_MARGIN_INCHES + BAR_INCHES * len(result.figures)
    points = result.curve(list(result.figures))
    if len(points) < 2:
        return [*panels, _Panel(bars_height, _draw_bars)]

    if verdicts_by_arm(result):
        panels.append(_Panel(bars_height, _draw_verdicts))
    panels.append(_Panel(CURVE_INCHES, _draw_speed_up if result.speed_up else _draw_curves))
    return panels


# The replicas' divergence.


def _draw_divergence(figure: SubFigure, result: ExperimentResult) -> None:
    """Draw a panel for each arm, all on the same scale and with one legend."""
    keys = [key for key in result.figures if key in result.divergence]
    panels = figure.subplots(len(keys), sharex=True, sharey=True, squeeze=False).flatten()

    legend: dict[str, Artist] = {}  # keyed by name, so that each entry appears only once
    for axes, key in zip(panels, keys, strict=True):
        _draw_divergence_panel(axes, result.divergence[key])
        axes.set_title(result.arm(key).name, loc="left", fontsize="medium")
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


# Bars, for arms that have no order.


def _draw_bars(figure: SubFigure, result: ExperimentResult) -> None:
    """Draw each arm's median as a bar and its runs as dots, next to its verdicts if it has any."""
    if verdicts := verdicts_by_arm(result):
        verdict_axes, axes = figure.subplots(1, 2, sharey=True)
        _draw_verdict_bars(verdict_axes, list(verdicts.values()))
    else:
        axes = figure.subplots()

    for position, (key, values) in enumerate(result.figures.items()):
        axes.barh(position, result.median(key), color=BLUE, alpha=0.75)
        axes.plot(values, [position] * len(values), "o", color=DARK, markersize=4, clip_on=False)

    _name_bars(axes, result)
    axes.set_xlabel(result.metric.heading)
    axes.xaxis.set_major_locator(MaxNLocator(nbins=4, steps=[1, 2, 5], integer=True, min_n_ticks=3))
    axes.xaxis.set_major_formatter(_format_tick)


def _name_bars(axes: Axes, result: ExperimentResult) -> None:
    names = [result.arm(key).name + _busy_mark(result, key) for key in result.figures]
    axes.set_yticks(range(len(names)), names)
    axes.invert_yaxis()  # matplotlib draws the first bar at the bottom


def _format_tick(value: float, _position: float = 0) -> str:
    return f"{value:,.10g}"


def _draw_verdicts(figure: SubFigure, result: ExperimentResult) -> None:
    axes = figure.subplots()
    _draw_verdict_bars(axes, list(verdicts_by_arm(result).values()))
    _name_bars(axes, result)


def _draw_verdict_bars(axes: Axes, arms: list[Verdicts]) -> None:
    """Draw a stacked bar chart of each arm's correct, wrong and inconclusive runs."""
    for position, verdicts in enumerate(arms):
        widths = [verdicts.correct, verdicts.wrong, verdicts.unknown]
        starts = [0, verdicts.correct, verdicts.correct + verdicts.wrong]
        axes.barh(position, widths, left=starts, color=VERDICT_COLORS)
        axes.text(verdicts.total / 2, position, str(verdicts), ha="center", va="center", color=DARK)

    axes.locator_params(axis="x", integer=True)
    axes.set_xlabel("runs checked against a serial count")


# Curves, for arms that are values of one quantity.


def _draw_curves(figure: SubFigure, result: ExperimentResult) -> None:
    """Draw a curve for each group. An arm that has no value is drawn as a horizontal line."""
    axes = figure.subplots()
    styles = cycle(CURVE_STYLES)
    for group in result.groups:
        if runs_by_arm := {key: result.figures[key] for key in result.curve(group)}:
            _draw_curve(axes, result, runs_by_arm, next(styles))

    for key in result.figures:
        if result.arm(key).value is None:
            name = result.arm(key).name + _busy_mark(result, key)
            axes.axhline(result.median(key), color=next(styles).color, ls=":", label=name)

    _scale_quantity(axes, result)
    _scale_figures(axes, result)

    _, legend_entries = axes.get_legend_handles_labels()
    if legend_entries:
        axes.legend(frameon=False)


def _draw_curve(
    axes: Axes,
    result: ExperimentResult,
    runs_by_arm: Mapping[str, Sequence[float]],
    style: _CurveStyle,
) -> None:
    """Draw each run as a dot and a line through the medians, and flag the doubtful points."""
    values = result.curve(list(runs_by_arm))
    medians = {key: statistics.median(runs_by_arm[key]) for key in values}
    series = result.arm(next(iter(values))).series
    axes.plot(
        list(values.values()), list(medians.values()), style.dashes, color=style.color, label=series
    )

    for key, value in values.items():
        runs = runs_by_arm[key]
        axes.plot([value] * len(runs), runs, "o", color=style.color, markersize=5, clip_on=False)
        axes.annotate(
            _flags(result, key),
            (value, max(runs)),
            xytext=(0, 6),
            textcoords="offset points",
            ha="center",
            fontsize="small",
        )


def _flags(result: ExperimentResult, key: str) -> str:
    """Return the text to put above an arm's point, if there is a reason to doubt it."""
    flags = _busy_mark(result, key)
    if not result.is_valid(key):
        return f"invalid{flags}"
    if any(figure.key == key for figure in impossible_figures(result)):
        return f"noise{flags}"
    return flags


def _spans(values: Sequence[float], spread: float) -> bool:
    """Return whether the values are positive and so far apart that they need a log scale."""
    return min(values) > 0 and max(values) >= spread * min(values)


def _scale_quantity(axes: Axes, result: ExperimentResult) -> None:
    """Title the horizontal axis, and put a tick at each arm's value."""
    values = sorted(set(result.curve(list(result.figures)).values()))
    title = result.quantity or "number of workers"  # `speed_up` implies that quantity

    if _spans(values, LOG_QUANTITY_SPREAD) and not result.speed_up:
        axes.set_xscale("log")
        axes.xaxis.set_minor_locator(NullLocator())
        title += ", log scale"
    else:
        values = _spaced_out(values)

    axes.set_xticks(values, [_format_tick(value) for value in values])
    axes.set_xlabel(title)


def _spaced_out(values: Sequence[float]) -> list[float]:
    """Drop the values whose ticks would run into the previous one on a linear axis."""
    min_distance = MIN_TICK_DISTANCE * (values[-1] - values[0])

    ticks = [values[0]]
    for value in values[1:]:
        if value - ticks[-1] >= min_distance:
            ticks.append(value)
    return ticks


def _scale_figures(axes: Axes, result: ExperimentResult) -> None:
    """Title the vertical axis. A linear one includes zero, so that noise does not look large."""
    figures = [figure for runs in result.figures.values() for figure in runs]
    title = result.metric.heading

    # Over a linear quantity, a log scale would bend a straight line.
    if axes.get_xscale() == "log" and _spans(figures, LOG_FIGURE_SPREAD):
        axes.set_yscale("log")
        title += ", log scale"
    elif min(figures) >= 0 and max(figures) > 0:
        axes.set_ylim(0, HEADROOM * max(figures))

    axes.yaxis.set_major_formatter(_format_tick)
    axes.set_ylabel(title)


def _draw_speed_up(figure: SubFigure, result: ExperimentResult) -> None:
    """Plot speed-up and efficiency against the number of workers, alongside the ideal values."""
    workers = result.curve(list(result.figures))
    speed_up_axes, efficiency_axes = figure.subplots(1, 2)

    _draw_against_ideal(speed_up_axes, result, ideals=workers)  # p workers are p times as fast
    speed_up_axes.set_ylabel("speed-up")
    _draw_against_ideal(efficiency_axes, result, ideals=dict.fromkeys(workers, 1))
    efficiency_axes.set_ylabel("efficiency")


def _draw_against_ideal(axes: Axes, result: ExperimentResult, ideals: Mapping[str, float]) -> None:
    """Plot the ideal value for each number of workers, and what the runs achieved."""
    # The figures are efficiencies, so each one is a fraction of the ideal value.
    runs_by_arm = {}
    for key, ideal in ideals.items():
        runs_by_arm[key] = [ideal * efficiency for efficiency in result.figures[key]]

    workers = list(result.curve(list(ideals)).values())
    axes.plot(workers, list(ideals.values()), "--", color=GREY, label="ideal")
    _draw_curve(axes, result, runs_by_arm, CURVE_STYLES[0])

    _scale_quantity(axes, result)
    highest = max(*ideals.values(), *(max(runs) for runs in runs_by_arm.values()))
    axes.set_ylim(0, HEADROOM * highest)
    axes.legend(frameon=False)
