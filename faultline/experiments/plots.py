"""Charts for experiment reports."""

from __future__ import annotations

import statistics
from pathlib import Path
from typing import TYPE_CHECKING

from faultline.experiments.figures import Result, Verdicts, verdicts_by_arm

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

BLUE, DARK, GREY = "#4878a8", "#1f2d3d", "#8a949e"
#: The colors for correct, wrong and inconclusive runs.
VERDICT_COLORS = ("#a8d8b0", "#f09890", "#d0d5da")
FORMATS = ("png", "svg")


def draw(result: Result, folder: Path) -> None:
    """Save a result's chart as both PNG and SVG."""
    from matplotlib import rc_context  # noqa: PLC0415 - slow to import

    with rc_context({"text.parse_math": False}):  # a user's label may contain $
        figure = _speed_up(result) if result.speed_up else _bars(result)
        for suffix in FORMATS:
            figure.savefig(folder / f"{result.name}.{suffix}")


def _bars(result: Result) -> Figure:
    from matplotlib.figure import Figure  # noqa: PLC0415 - slow to import

    labels = list(result.figures)[::-1]
    figure = Figure(figsize=(8, 0.8 + 0.38 * len(labels)), dpi=110, layout="constrained")
    if verdicts := verdicts_by_arm(result):
        left, axes = figure.subplots(1, 2, sharey=True)
        _verdict_bars(left, [verdicts[label] for label in labels])
    else:
        axes = figure.subplots()
    for position, label in enumerate(labels):
        values = result.figures[label]
        axes.barh(position, statistics.median(values), color=BLUE, alpha=0.75)
        axes.plot(values, [position] * len(values), "o", color=DARK, markersize=4)
    axes.set_yticks(range(len(labels)), [result.arm_name(label) for label in labels])
    axes.set_xlabel(result.unit_name)
    axes.spines[["top", "right"]].set_visible(False)
    return figure


def _verdict_bars(axes: Axes, arms: list[Verdicts]) -> None:
    """Draw a stacked bar chart of each arm's correct, wrong and inconclusive runs."""
    for position, verdicts in enumerate(arms):
        starts = [0, verdicts.correct, verdicts.correct + verdicts.wrong]
        axes.barh(position, list(verdicts), left=starts, color=VERDICT_COLORS)
        axes.text(sum(verdicts) / 2, position, str(verdicts), ha="center", va="center", color=DARK)
    axes.locator_params(axis="x", integer=True)
    axes.set_xlabel("runs checked against a serial count")
    axes.spines[["top", "right"]].set_visible(False)


def _speed_up(result: Result) -> Figure:
    """Plot speed-up and efficiency against the number of workers, alongside the ideal values."""
    from matplotlib.figure import Figure  # noqa: PLC0415 - slow to import

    workers = [int(label.split()[0]) for label in result.figures]
    figure = Figure(figsize=(8, 3.6), dpi=110, layout="constrained")
    panels = {
        "speed-up Ts / Tp": (workers, workers),
        "efficiency Ts / (p Tp)": ([1] * len(workers), [1] * len(workers)),
    }
    for axes, (title, (factors, ideal)) in zip(figure.subplots(1, 2), panels.items(), strict=True):
        runs = [
            [factor * value for value in values]
            for factor, values in zip(factors, result.figures.values(), strict=True)
        ]
        axes.plot(workers, ideal, "--", color=GREY, label="ideal")
        axes.plot(
            workers, [statistics.median(values) for values in runs], color=BLUE, label="median"
        )
        for number, values in zip(workers, runs, strict=True):
            axes.plot([number] * len(values), values, "o", color=DARK, markersize=4)
        axes.set(xlabel="number of workers (p)", ylabel=title, xticks=workers, ylim=(0, None))
        axes.spines[["top", "right"]].set_visible(False)
        axes.legend(frameon=False)
    return figure
