"""Draw a timeline as a PNG image, 1600 pixels wide unless a close-up needs more."""

from __future__ import annotations

import io
from itertools import cycle
from typing import Any

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.ticker import Locator, LogLocator, MaxNLocator, NullFormatter

from faultline.cluster.observe.timeline import close_up_drawing
from faultline.cluster.observe.timeline import timeline_chart as chart
from faultline.cluster.observe.timeline.timeline_chart import Timeline

#: Sizes in inches: the image width, and the heights of an event lane, a panel and the margins.
WIDTH, LANE, PANEL, REST = 16.0, 0.23, 1.8, 1.3
#: The height in inches of the title above a close-up.
TITLE = 0.6
#: The approximate width of one character in an event label, as a fraction of the time axis.
CHARACTER = 1 / 215
#: Legends with more entries than this are omitted, because they would crowd out the panels. The
#: HTML page always shows them.
LEGEND_LINES = 18
STYLE: Any = {
    "font.size": 11,
    "text.parse_math": False,  # a client's value may contain $
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.edgecolor": "#999999",
    "axes.grid": True,
    "grid.color": "#e4e4e4",
    "axes.axisbelow": True,
}


def draw(timeline: Timeline, *, everything: bool = False) -> bytes:
    """Render a timeline and return the PNG data. See `chart.panels` for ``everything``."""
    panels = chart.panels(timeline, everything=everything)
    lanes = chart.lanes(timeline, CHARACTER)
    heights = [LANE * lanes.count, *[PANEL] * len(panels)]
    with mpl.rc_context(STYLE):
        width, top = close_up_drawing.size(timeline.close_up) if timeline.close_up else (WIDTH, 0)
        height = sum(heights) + REST + (top and top + TITLE)
        figure = Figure(figsize=(width, height), dpi=100, layout="constrained")
        title = f"{timeline.title}\n{timeline.finding}".strip()
        size, colour = (13, chart.RED) if timeline.finding else (15, "black")
        style: Any = {"fontsize": size, "color": colour, "fontweight": "bold", "x": 0.01}
        if timeline.close_up:
            bottom = 1 - (top + TITLE) / height
            figure.text(y=1 - 0.1 / height, s=title, va="top", **style)
            axes = figure.add_axes((0, bottom, 1, top / height))
            close_up_drawing.draw(axes, timeline.close_up)
            figure.text(0.01, bottom, "The whole run", va="top", fontsize=13, fontweight="bold")
            figure.set_layout_engine("constrained", rect=(0, 0, 1, bottom - 0.3 / height))
        else:
            figure.suptitle(title, ha="left", **style)
        rows = figure.subplots(len(heights), sharex=True, squeeze=False, height_ratios=heights)
        _events(rows[0, 0], timeline, lanes)
        for axes, panel in zip(rows[1:, 0], panels, strict=True):
            _panel(axes, panel, timeline)
        for axes in rows[:, 0]:
            axes.tick_params(labelbottom=True)
            axes.xaxis.set_major_formatter("{x:,.10g} s")
        rows[-1, 0].set_xlim(0, timeline.length)
        rows[-1, 0].set_xlabel(chart.caption(timeline, panels))
        picture = io.BytesIO()
        figure.savefig(picture)
    return picture.getvalue()


def _events(axes: Any, timeline: Timeline, lanes: chart.Lanes) -> None:
    legend = {}
    for label in lanes.labels:
        at, until = label.event["at"], label.event["until"]
        if label.event["kind"] == "backpressure":
            y = [label.lane + chart.UNDERLINE] * 2
            (legend["backpressure"],) = axes.plot(
                [at, until], y, "|-", color=chart.BLUE, linewidth=1.2, clip_on=False
            )
        else:
            colour = chart.colour(label.event["kind"])  # the outline keeps short events visible
            axes.barh(label.lane, until - at, 0.8, at, color=colour, edgecolor=colour, alpha=0.45)
        if label.event["kind"] == "witness":  # its bar can be far narrower than a pixel
            axes.plot([at, until], [label.lane] * 2, "|", color=chart.RED, ms=13, mew=4)
        side, text = "right" if label.is_before else "left", f" {label.text} "
        axes.text(label.text_at, label.lane, text, va="center", ha=side, fontsize=9)
    for event in timeline.events:
        if event["until"] is None:
            mark = chart.mark(event)
            point = event["at"], lanes.first[event["host"]]
            size = 14 if mark.matplotlib == "*" else 8
            (legend[mark.label],) = axes.plot(
                *point, mark.matplotlib, color=mark.colour, markersize=size, clip_on=False
            )
    for lane in list(lanes.first.values())[1:]:
        axes.axhline(lane - 0.5, color="#cccccc", linewidth=0.8)
    axes.set_yticks(list(lanes.first.values()), list(lanes.first))
    axes.set_ylim(lanes.count - 0.5, -0.5)
    axes.grid(axis="y", visible=False)
    if legend:
        position = {"loc": "lower right", "bbox_to_anchor": (1, 1), "ncols": 7}
        axes.legend(legend.values(), legend, frameon=False, **position)


def _log_ticks(low: float, high: float) -> Locator:
    """Choose ticks for a logarithmic axis, far enough apart that their labels fit in a panel."""
    if high / low < 6:  # the scale is nearly linear, and may not include a power of ten
        return MaxNLocator(3, steps=[1, 2, 5, 10])
    if high / low < 30:
        return LogLocator(subs=(1, 2, 5), numticks=6)
    return LogLocator(subs=(1, 3) if high / low < 300 else (1,), numticks=6)


def _panel(axes: Any, panel: chart.Panel, timeline: Timeline) -> None:
    for colour, at, until in chart.bands(timeline):
        axes.axvspan(at, until, color=chart.tint(colour), linewidth=0, zorder=0)
        # The outline still shows where a fault starts and ends if another band covers it.
        axes.axvspan(at, until, color=colour, fill=False, linewidth=0.6)
    for at in chart.kills(timeline):
        axes.axvline(at, color=chart.RED, linewidth=1.2, linestyle=":")
    for line, dashes in zip(panel.lines, cycle(chart.DASHES)):
        x, y = chart.steps(line, timeline)
        axes.plot(x, y, color=line.colour, dashes=dashes, label=line.label, drawstyle="steps-pre")
        if line.is_filled:
            axes.fill_between(x, y, step="pre", color=line.colour, alpha=0.6)
    if panel.logarithmic:
        axes.set_yscale("log")
        axes.yaxis.set_major_locator(_log_ticks(*axes.get_ylim()))
        axes.yaxis.set_minor_formatter(NullFormatter())
    else:
        axes.set_ylim(0, 1.05 * axes.get_ylim()[1])
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:,.10g}")
    axes.set_title(panel.title, loc="left", fontsize=11)
    if len(panel.lines) <= LEGEND_LINES:
        axes.legend(
            loc="center left",
            bbox_to_anchor=(1, 0.5),
            frameon=False,
            labelspacing=0.15,
            handlelength=3,
            ncols=1 + (len(panel.lines) - 1) // 6,
        )
