"""Plot the scale benchmark as an SVG chart of run time by input size and host count."""

from __future__ import annotations

import statistics
from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullLocator

from bench.suite.cases import IDLE, Section, Table

#: Keep labels as text rather than paths, and make the output reproducible.
STYLE = {"svg.fonttype": "none", "svg.hashsalt": "faultline", "font.size": 9}


def draw(section: Section, path: Path) -> None:
    sizes, hosts = section.tables
    systems = list(dict.fromkeys(row.system for row in sizes.rows))
    with mpl.rc_context(STYLE):
        figure = Figure(figsize=(7.5, 3.4), layout="constrained")
        left, right = figure.subplots(1, 2, width_ratios=(3, 2))
        left.set(xscale="log", yscale="log")
        left.yaxis.set_major_locator(LogLocator(subs=(1, 3)))
        _lines(left, sizes, systems)
        _lines(right, hosts, systems)
        right.set_ylim(bottom=0)
        labels = left.get_legend_handles_labels()
        figure.legend(*labels, loc="outside lower center", ncols=4, frameon=False)
        figure.savefig(path, format="svg", metadata={"Date": None})


def _lines(axes: Axes, table: Table, systems: list[str]) -> None:
    """Plot each system's median run time.

    A dashed line shows how long the cluster took to become idle, if that was measured.
    """
    for number, system in enumerate(systems):
        rows = [row for row in table.rows if row.system == system and row.seconds and not row.error]
        at, style = [row.at for row in rows], {"color": f"C{number}", "markersize": 4}
        axes.plot(at, [row.median for row in rows], "o-", label=system, **style)
        if rows and IDLE in rows[0].more:
            idle = [statistics.median(row.more[IDLE]) for row in rows]
            axes.plot(at, idle, "o--", label=f"{system}, {IDLE}", fillstyle="none", **style)
    ticks = sorted({row.at for row in table.rows})
    axes.set_xticks(ticks, [f"{at:,.0f}" for at in ticks])
    axes.set(title=table.title, xlabel=table.axis, ylabel="seconds")
    axes.yaxis.set_major_formatter("{x:g}")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_minor_locator(NullLocator())
    axes.grid(color="0.9")
    axes.spines[["top", "right"]].set_visible(False)
