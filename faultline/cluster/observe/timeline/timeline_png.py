"""Draw a timeline as a PNG image, 1600 pixels wide unless a close-up needs more."""

from __future__ import annotations

import io
import math
from dataclasses import replace
from itertools import cycle
from typing import Any

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.text import Text
from matplotlib.ticker import Locator, LogLocator, MaxNLocator, NullFormatter

from faultline.cluster.observe.timeline import chart_panels, close_up_drawing
from faultline.cluster.observe.timeline import timeline_chart as chart
from faultline.cluster.observe.timeline.chart_panels import Panel
from faultline.cluster.observe.timeline.close_up_drawing import PIXELS_PER_INCH
from faultline.cluster.observe.timeline.close_up_layout import CloseUp
from faultline.cluster.observe.timeline.event_lanes import (
    UNDERLINE_OFFSET,
    EventBar,
    Lanes,
    lay_out_events,
)
from faultline.cluster.observe.timeline.glyphs import drawable, legible_text
from faultline.cluster.observe.timeline.timeline_chart import Mark, Timeline
from faultline.history.operation import shortened

WIDTH_INCHES = 16.0
#: The heights of an event lane, a panel, and all the margins together.
LANE_INCHES = 0.23
PANEL_INCHES = 1.8
MARGIN_INCHES = 1.3
#: With a close-up, the height of the title above it, the space above that title, and the height of
#: the heading below the close-up.
TITLE_INCHES = 0.6
TITLE_MARGIN_INCHES = 0.1
HEADING_INCHES = 0.3
#: Where titles start, as a fraction of the image's width.
TITLE_X = 0.01
#: The approximate width of one character in an event label, as a fraction of the time axis.
CHARACTER_WIDTH = 1 / 215
#: An event's label is cut off if escapes make it longer than this many characters.
MAX_ESCAPED_LABEL_LENGTH = 70
#: Legends with more entries than this are omitted, because they would crowd out the panels. The
#: HTML page always shows them.
MAX_LEGEND_ENTRIES = 18
LEGEND_ENTRIES_PER_COLUMN = 6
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
    """Render a timeline and return the PNG data. See `chart_panels.panels` for ``everything``."""
    timeline = _with_drawable_text(timeline)
    panels = chart_panels.panels(timeline, everything=everything)
    lanes = lay_out_events(timeline, CHARACTER_WIDTH)
    row_heights = [LANE_INCHES * lanes.count] + [PANEL_INCHES] * len(panels)

    with mpl.rc_context(STYLE):
        figure = _titled_figure(timeline, chart_height=sum(row_heights) + MARGIN_INCHES)
        grid = figure.subplots(
            len(row_heights), sharex=True, squeeze=False, height_ratios=row_heights
        )
        rows: list[Axes] = list(grid.flat)

        event_axes, *panel_axes = rows
        _draw_events(event_axes, timeline, lanes)
        for axes, panel in zip(panel_axes, panels, strict=True):
            _draw_faults(axes, timeline)
            _draw_panel(axes, panel, timeline)
        _label_time_axes(rows, timeline.length, chart_panels.caption(timeline, panels))

        image = io.BytesIO()
        with legible_text(figure):
            figure.savefig(image)
    return image.getvalue()


def _with_drawable_text(timeline: Timeline) -> Timeline:
    """Escape the long texts before they are laid out, since escapes need more room."""
    events = [event.copy() for event in timeline.events]
    for event in events:
        event["text"] = _escaped(event["text"], MAX_ESCAPED_LABEL_LENGTH)
    finding = _escaped(timeline.finding, chart.MAX_FINDING_LENGTH)
    return replace(timeline, events=events, finding=finding)


def _escaped(text: str, length: int) -> str:
    """Return drawable text. It is cut off if the escapes make it longer than ``length``."""
    return shortened(drawable(text), max(length, len(text)))


def _titled_figure(timeline: Timeline, chart_height: float) -> Figure:
    """Return a figure with the title, any close-up, and ``chart_height`` inches left below them."""
    title = f"{timeline.title}\n{timeline.finding}".strip()
    if timeline.close_up:
        figure, title_text = _figure_with_close_up(timeline.close_up, title, chart_height)
    else:
        size = (WIDTH_INCHES, chart_height)
        figure = Figure(figsize=size, dpi=PIXELS_PER_INCH, layout="constrained")
        title_text = figure.suptitle(title, x=TITLE_X, ha="left")

    if timeline.finding:
        title_text.set(fontsize=13, fontweight="bold", color=chart.RED)
    else:
        title_text.set(fontsize=15, fontweight="bold", color="black")
    return figure


def _figure_with_close_up(
    close_up: CloseUp, title: str, chart_height: float
) -> tuple[Figure, Text]:
    """Return a figure that has a close-up above the space for the chart, and the figure's title."""
    close_up_size = close_up_drawing.size(close_up)
    header_height = close_up_size.height + TITLE_INCHES
    height = chart_height + header_height
    figure = Figure(
        figsize=(close_up_size.width, height), dpi=PIXELS_PER_INCH, layout="constrained"
    )

    # Positions in a figure are fractions of its size, measured from the bottom left.
    title_text = figure.text(TITLE_X, 1 - TITLE_MARGIN_INCHES / height, title, va="top")
    close_up_bottom = 1 - header_height / height
    axes = figure.add_axes((0, close_up_bottom, 1, close_up_size.height / height))
    close_up_drawing.draw(axes, close_up)

    figure.text(TITLE_X, close_up_bottom, "The whole run", va="top", fontsize=13, fontweight="bold")
    chart_top = close_up_bottom - HEADING_INCHES / height
    figure.set_layout_engine("constrained", rect=(0, 0, 1, chart_top))
    return figure, title_text


def _label_time_axes(rows: list[Axes], seconds: float, caption: str) -> None:
    """Show the times under every row, and the caption under the last one."""
    for axes in rows:
        axes.tick_params(labelbottom=True)
        axes.xaxis.set_major_formatter("{x:,.10g} s")
    rows[-1].set_xlim(0, seconds)
    rows[-1].set_xlabel(caption)


def _draw_events(axes: Axes, timeline: Timeline, lanes: Lanes) -> None:
    """Draw the top panel, which shows each host's events."""
    legend: dict[str, Line2D] = {}
    for bar in lanes.bars:
        if bar.event["kind"] == "backpressure":
            legend["backpressure"] = _draw_underline(axes, bar)
        else:
            _draw_bar(axes, bar)
        alignment = "right" if bar.is_text_before else "left"
        axes.text(bar.text_at, bar.lane, f" {bar.text} ", va="center", ha=alignment, fontsize=9)

    for event in timeline.instantaneous_events:
        mark = chart.mark(event)
        legend[mark.label] = _draw_mark(axes, mark, event["at"], lanes.first_by_host[event["host"]])

    _label_lanes(axes, lanes)
    if legend:
        axes.legend(
            legend.values(),
            legend.keys(),
            frameon=False,
            loc="lower right",
            bbox_to_anchor=(1, 1),
            ncols=7,
        )


def _draw_underline(axes: Axes, bar: EventBar) -> Line2D:
    y = bar.lane + UNDERLINE_OFFSET
    (line,) = axes.plot(
        [bar.at, bar.until], [y, y], "|-", color=chart.BLUE, linewidth=1.2, clip_on=False
    )
    return line


def _draw_bar(axes: Axes, bar: EventBar) -> None:
    colour = chart.colour_of(bar.event)
    axes.barh(
        bar.lane,
        width=bar.until - bar.at,
        height=0.8,
        left=bar.at,
        color=colour,
        edgecolor=colour,  # the outline keeps short events visible
        alpha=0.45,
    )

    # An operation's bar can be far narrower than a pixel, so mark both of its ends.
    if bar.event["kind"] == "witness":
        x = [bar.at, bar.until]
        y = [bar.lane, bar.lane]
        axes.plot(x, y, "|", color=chart.RED, markersize=13, markeredgewidth=4)


def _draw_mark(axes: Axes, mark: Mark, at: float, lane: int) -> Line2D:
    symbol = mark.matplotlib_symbol
    size = 14 if symbol == "*" else 8  # a star looks smaller than the other symbols
    (marker,) = axes.plot(at, lane, symbol, color=mark.colour, markersize=size, clip_on=False)
    return marker


def _label_lanes(axes: Axes, lanes: Lanes) -> None:
    for y in lanes.dividers:
        axes.axhline(y, color=chart.LIGHT_GREY, linewidth=0.8)
    axes.set_yticks(list(lanes.first_by_host.values()), labels=list(lanes.first_by_host))
    axes.set_ylim(lanes.count - 0.5, -0.5)  # the first lane is at the top
    axes.grid(axis="y", visible=False)


def _draw_faults(axes: Axes, timeline: Timeline) -> None:
    """Shade a panel while faults were active, and draw a dotted line at each kill."""
    for band in chart.bands(timeline):
        axes.axvspan(band.at, band.until, color=chart.tint(band.colour), linewidth=0, zorder=0)
        # The outline still shows where a fault starts and ends if another band covers it.
        axes.axvspan(band.at, band.until, color=band.colour, fill=False, linewidth=0.6)
    for at in chart.kills(timeline):
        axes.axvline(at, color=chart.RED, linewidth=1.2, linestyle=":")


def _draw_panel(axes: Axes, panel: Panel, timeline: Timeline) -> None:
    """Draw a panel's lines, with its title, value axis and legend."""
    for line, dashes in zip(panel.lines, cycle(chart_panels.DASHES)):
        x, y = chart_panels.step_coordinates(line, timeline)
        axes.plot(x, y, color=line.colour, dashes=dashes, label=line.label, drawstyle="steps-pre")
        if line.is_filled:
            axes.fill_between(x, y, step="pre", color=line.colour, alpha=0.6)

    _scale_value_axis(axes, logarithmic=panel.logarithmic)
    axes.set_title(panel.title, loc="left", fontsize=11)

    if len(panel.lines) <= MAX_LEGEND_ENTRIES:
        axes.legend(
            loc="center left",
            bbox_to_anchor=(1, 0.5),
            frameon=False,
            labelspacing=0.15,
            handlelength=3,
            ncols=math.ceil(len(panel.lines) / LEGEND_ENTRIES_PER_COLUMN),
        )


def _scale_value_axis(axes: Axes, *, logarithmic: bool) -> None:
    if logarithmic:
        axes.set_yscale("log")
        axes.yaxis.set_major_locator(_log_ticks(*axes.get_ylim()))
        axes.yaxis.set_minor_formatter(NullFormatter())
    else:
        _, top = axes.get_ylim()
        axes.set_ylim(0, 1.05 * top)  # leave some room above the highest line
    axes.yaxis.set_major_formatter(lambda value, _: f"{value:,.10g}")


def _log_ticks(low: float, high: float) -> Locator:
    """Choose ticks for a logarithmic axis, far enough apart that their labels fit in a panel."""
    ratio = high / low
    if ratio < 6:  # the scale is nearly linear, and may not include a power of ten
        return MaxNLocator(3, steps=[1, 2, 5, 10])
    if ratio < 30:
        return LogLocator(subs=(1, 2, 5), numticks=6)
    if ratio < 300:
        return LogLocator(subs=(1, 3), numticks=6)
    return LogLocator(subs=(1,), numticks=6)
