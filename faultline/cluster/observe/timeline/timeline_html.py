"""Draw a timeline as an HTML page. The page embeds plotly, so it works offline."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from html import escape
from itertools import cycle
from pathlib import Path

import jinja2
from plotly import io as plotly_io  # type: ignore[import-untyped]
from plotly.graph_objects import Figure, Scatter  # type: ignore[import-untyped]
from plotly.subplots import make_subplots  # type: ignore[import-untyped]

from faultline.cluster.observe.timeline import chart_panels, close_up_drawing
from faultline.cluster.observe.timeline import timeline_chart as chart
from faultline.cluster.observe.timeline.chart_panels import Panel
from faultline.cluster.observe.timeline.event_lanes import (
    UNDERLINE_OFFSET,
    EventBar,
    Lanes,
    lay_out_events,
)
from faultline.cluster.observe.timeline.timeline_chart import Mark, Timeline
from faultline.cluster.runs.events import Event
from faultline.history.operation import grouped

#: The heights of an event lane, a panel, the gap above a panel, and both margins together.
LANE_PIXELS = 22
PANEL_PIXELS = 130
GAP_PIXELS = 52
MARGIN_PIXELS = 150
#: The top margin of a figure that has no title, and how much space that saves.
UNTITLED_MARGIN_PIXELS = 30
TITLE_PIXELS = 70
#: The thickness of an event's bar, and plotly's default for a line.
BAR_PIXELS = 15
LINE_PIXELS = 2
#: A generous estimate of the width of the time axis.
AXIS_PIXELS = 2000
BAR_OPACITY = 0.47
#: The approximate width of one character in an event label, as a fraction of the time axis.
CHARACTER_WIDTH = 1 / 160
#: plotly numbers the rows of a figure from 1. The panels follow the events.
EVENTS_ROW = 1

_TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).with_name("templates")),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.filters["escape_except_quotes"] = partial(escape, quote=False)


def draw(timeline: Timeline, *, everything: bool = False) -> str:
    """Render a timeline and return the HTML. See `chart_panels.panels` for ``everything``."""
    figure = _build_figure(timeline, chart_panels.panels(timeline, everything=everything))
    config = {"displaylogo": False, "responsive": True}
    figure_html = plotly_io.to_html(figure, config, include_plotlyjs=True, full_html=False)

    drawing = close_up_drawing.draw_svg(timeline.close_up) if timeline.close_up else None
    page = _TEMPLATES.get_template("timeline.html.j2")
    return page.render(timeline=timeline, drawing=drawing, figure=figure_html, red=chart.RED)


def _plotly_text(text: str) -> str:
    """Escape text so that plotly shows it as is, without tags, entities or %{templates}."""
    return escape(text, quote=False).replace("%{", "&#37;{")


def _build_figure(timeline: Timeline, panels: list[Panel]) -> Figure:
    """Return a figure with the events at the top, and the panels below them."""
    lanes = lay_out_events(timeline, CHARACTER_WIDTH)
    events_height = LANE_PIXELS * lanes.count
    row_heights = [events_height] + [PANEL_PIXELS] * len(panels)
    height = sum(row_heights) + GAP_PIXELS * len(panels)
    figure = make_subplots(
        rows=len(row_heights),
        shared_xaxes=True,
        row_heights=row_heights,
        vertical_spacing=GAP_PIXELS / height if panels else 0,
        subplot_titles=["", *(panel.title for panel in panels)],
    )

    _add_events(figure, timeline, lanes)
    for row, panel in enumerate(panels, start=EVENTS_ROW + 1):
        _add_panel(figure, panel, timeline, row)

    last_row = len(row_heights)
    time_axis = _share_time_axis(figure, last_row)
    _label_time_axes(figure, timeline.length, chart_panels.caption(timeline, panels), last_row)
    _add_faults(figure, timeline, time_axis, panels_top=1 - events_height / height)
    _set_layout(figure, timeline, height + MARGIN_PIXELS)
    return figure


def _add_panel(figure: Figure, panel: Panel, timeline: Timeline, row: int) -> None:
    for line, dashes in zip(panel.lines, cycle(chart_panels.DASHES)):
        x, y = chart_panels.step_coordinates(line, timeline)
        trace = Scatter(
            x=x,
            y=y,
            name=_plotly_text(line.label),
            mode="lines",
            line={"shape": "vh", "color": line.colour, "dash": _dash_style(dashes)},
            fill="tozeroy" if line.is_filled else None,
            yhoverformat=",.3~r",
            legendgroup=panel.title,
            legendgrouptitle_text=panel.title,
        )
        figure.add_trace(trace, row=row, col=1)

    figure.update_yaxes(type="linear", rangemode="tozero", row=row)
    if panel.logarithmic:
        tick_count = _log_tick_count(panel, timeline)
        figure.update_yaxes(type="log", nticks=tick_count, tickformat=",", row=row)


def _dash_style(dashes: Sequence[float]) -> str:
    """Convert a pattern from `chart_panels.DASHES` to plotly's notation."""
    if not dashes:
        return "solid"
    return ",".join(f"{LINE_PIXELS * length:g}px" for length in dashes)


def _log_tick_count(panel: Panel, timeline: Timeline) -> int:
    """Choose plotly's `nticks` for a logarithmic axis, so that the labels do not overlap."""
    values = [value for line in panel.lines for value in timeline.columns[line.column] if value]
    is_wide_range = max(values) / min(values) >= 400
    return 4 if is_wide_range else 3  # 3 can leave a wide range with one label


def _share_time_axis(figure: Figure, last_row: int) -> str:
    """Move every trace to the last row's time axis, and return that axis's name.

    With a single axis, hovering shows the values in every panel at once.
    """
    shared_axis = f"x{last_row}"
    figure.update_traces(xaxis=shared_axis)

    # The other rows' axes only repeat its labels. plotly does not draw an axis without a trace.
    for row in range(EVENTS_ROW, last_row):
        figure.add_trace(Scatter(x=[None], y=[None], showlegend=False), row=row, col=1)
        figure.update_xaxes(overlaying=shared_axis, showgrid=False, zeroline=False, row=row)
    return shared_axis


def _label_time_axes(figure: Figure, seconds: float, caption: str, last_row: int) -> None:
    """Show the times under every row, and the caption under the last one."""
    figure.update_xaxes(range=[0, seconds], hoverformat=".1f", showticklabels=True, ticksuffix=" s")
    figure.update_xaxes(title_text=_plotly_text(caption), row=last_row)


def _add_faults(figure: Figure, timeline: Timeline, time_axis: str, panels_top: float) -> None:
    """Shade the panels while faults were active, and draw a dotted line at each kill.

    ``panels_top`` is the top of the first panel, as a fraction of the figure's height.
    """
    add_shape_behind_panels = partial(
        figure.add_shape, xref=time_axis, yref="paper", y0=0, y1=panels_top, layer="below"
    )

    bands = chart.bands(timeline)
    for band in bands:
        shade = chart.tint(band.colour)
        add_shape_behind_panels(x0=band.at, x1=band.until, fillcolor=shade, line_width=0)
    # The outline still shows where a fault starts and ends if another band covers it.
    for band in bands:
        outline = {"color": band.colour, "width": 0.6}
        add_shape_behind_panels(x0=band.at, x1=band.until, line=outline)

    for at in chart.kills(timeline):
        add_shape_behind_panels(type="line", x0=at, x1=at, line={"color": chart.RED, "dash": "dot"})


def _set_layout(figure: Figure, timeline: Timeline, height: int) -> None:
    """Set a figure's titles, height and overall style."""
    figure.update_annotations(x=0, xanchor="left", font_size=14)  # the panels' titles

    title = _TEMPLATES.get_template("figure_title.html.j2").render(
        title=_plotly_text(timeline.title), finding=_plotly_text(timeline.finding), red=chart.RED
    )
    figure.update_layout(
        plot_bgcolor="rgba(0, 0, 0, 0)",  # otherwise panels hide the bands below
        title={"text": title, "x": 0.01},
        height=height,
        template="plotly_white",
        hovermode="x unified",
        hoversubplots="axis",
    )

    if timeline.close_up:  # its heading replaces the figure's title
        figure.update_layout(
            title_text="", margin_t=UNTITLED_MARGIN_PIXELS, height=height - TITLE_PIXELS
        )


def _add_events(figure: Figure, timeline: Timeline, lanes: Lanes) -> None:
    """Fill the top row with the timeline's events.

    Each event with a duration has its own trace. Instantaneous events share one trace per marker.
    """
    # An invisible point keeps the lanes visible when there are no events.
    traces = [Scatter(x=[0], y=[0], opacity=0, hoverinfo="skip", showlegend=False)]
    traces += [_bar_trace(bar, timeline.length) for bar in lanes.bars]

    if backpressure := [bar for bar in lanes.bars if bar.event["kind"] == "backpressure"]:
        traces.append(_backpressure_trace(backpressure))
    for mark, events in grouped(timeline.instantaneous_events, chart.mark).items():
        traces.append(_marker_trace(mark, events, lanes))

    for trace in traces:
        figure.add_trace(trace, row=EVENTS_ROW, col=1)
    _label_lanes(figure, lanes)


def _bar_trace(bar: EventBar, axis_seconds: float) -> Scatter:
    """Return a thick, labeled line for an event with a duration."""
    kind = bar.event["kind"]
    times = _hover_times(bar, axis_seconds)

    # plotly takes a label for every point, but only one end of the bar has any text.
    labels = [""] * len(times)
    is_text_at_start = bar.text_at == bar.at
    if is_text_at_start:
        labels[0] = _plotly_text(bar.text)
    else:
        labels[-1] = _plotly_text(bar.text)

    # For backpressure, this trace only provides the label and the hover text.
    thickness = 0 if kind == "backpressure" else BAR_PIXELS
    return Scatter(
        x=times,
        y=[bar.lane] * len(times),
        # An operation's bar can be far narrower than a pixel, so mark both of its ends.
        mode="lines+text+markers" if kind == "witness" else "lines+text",
        marker=_end_markers(len(times)),
        line={"color": _translucent(chart.colour_of(bar.event)), "width": thickness},
        text=labels,
        textposition="middle left" if bar.is_text_before else "middle right",
        name=_plotly_text(bar.event["host"]),
        hovertemplate=_plotly_text(bar.event["text"]),
        showlegend=False,
    )


def _hover_times(bar: EventBar, axis_seconds: float) -> list[float]:
    """Return a point for every second (or pixel) of a bar, so that hovering works all along it."""
    step_seconds = 1 + int(axis_seconds / AXIS_PIXELS)
    offsets = range(0, int(bar.until - bar.at) + 1, step_seconds)
    return [*(bar.at + offset for offset in offsets), bar.until]


def _end_markers(point_count: int) -> dict[str, object]:
    """Return a marker style that is only visible at the first and last points of a trace."""
    inner_opacities = [0] * (point_count - 2)
    return {
        "symbol": "line-ns",
        "size": 11,
        "opacity": [1, *inner_opacities, 1],
        "line": {"color": chart.RED, "width": 5},
    }


def _translucent(colour: str) -> str:
    # plotly 6 rejects the shorter #rrggbbaa notation.
    red, green, blue = bytes.fromhex(colour.removeprefix("#"))
    return f"rgba({red}, {green}, {blue}, {BAR_OPACITY})"


def _backpressure_trace(bars: Sequence[EventBar]) -> Scatter:
    """Return the thin lines that go under the labels of all periods of backpressure."""
    x: list[float | None] = []
    y: list[float] = []
    for bar in bars:
        x += [bar.at, bar.until, None]  # None breaks the line before the next period
        y += [bar.lane + UNDERLINE_OFFSET] * 3

    return Scatter(
        x=x,
        y=y,
        mode="lines+markers",
        marker_symbol="line-ns-open",
        line={"color": chart.BLUE, "width": 1.2},
        cliponaxis=False,
        hoverinfo="skip",
        name="backpressure",
        legendgroup="events",
        legendgrouptitle_text="events",
    )


def _marker_trace(mark: Mark, events: Sequence[Event], lanes: Lanes) -> Scatter:
    """Return the markers for instantaneous events that have the same style."""
    times = [event["at"] for event in events]
    host_lanes = [lanes.first_by_host[event["host"]] for event in events]
    hover_texts = [_plotly_text(f"{event['host']}: {event['text']}") for event in events]
    return Scatter(
        x=times,
        y=host_lanes,
        mode="markers",
        marker={"color": mark.colour, "symbol": mark.plotly_symbol, "size": 10},
        name=_plotly_text(mark.label),
        legendgroup="events",
        legendgrouptitle_text="events",
        text=hover_texts,
        hovertemplate="%{text}",
    )


def _label_lanes(figure: Figure, lanes: Lanes) -> None:
    """Put each host's name beside its first lane, and a line between one host and the next."""
    divider = {"color": chart.LIGHT_GREY, "width": 0.8}
    for y in lanes.dividers:
        figure.add_shape(type="line", xref="paper", x0=0, x1=1, y0=y, y1=y, line=divider)

    figure.update_yaxes(
        tickvals=list(lanes.first_by_host.values()),
        ticktext=[_plotly_text(host) for host in lanes.first_by_host],
        range=[lanes.count - 0.5, -0.5],  # the first lane is at the top
        showgrid=False,
        zeroline=False,
        row=EVENTS_ROW,
    )
