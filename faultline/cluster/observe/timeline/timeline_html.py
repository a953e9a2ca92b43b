"""Draw a timeline as an HTML page. The page embeds plotly, so it works offline."""

from __future__ import annotations

from html import escape
from itertools import cycle

from plotly import io as plotly_io  # type: ignore[import-untyped]
from plotly.graph_objects import Figure, Scatter  # type: ignore[import-untyped]
from plotly.subplots import make_subplots  # type: ignore[import-untyped]

from faultline.cluster.observe.timeline import close_up_drawing
from faultline.cluster.observe.timeline import timeline_chart as chart
from faultline.cluster.observe.timeline.timeline_chart import Timeline
from faultline.history.operation import grouped

#: Heights in pixels of an event lane, a panel, the gap between panels, and the margins.
LANE, PANEL, GAP, REST = 22, 130, 52, 150
#: The approximate width of one character in an event label, as a fraction of the time axis.
CHARACTER = 1 / 160
PAGE = """<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>{title}</title></head>
<body style="margin: 0">{body}</body></html>
"""
CLOSE_UP = """<div style="font-family: sans-serif; margin: 16px 16px 0">
<h1 style="font-size: 20px; margin: 0; color: {colour}">{reason}</h1>
<p style="margin: 8px 0 0">{title}. Point at an operation for its details, or
<a href="#run">see the whole run</a>.</p></div>
<div id="violation" style="overflow-x: auto">{picture}</div>
<p id="run" style="font-family: sans-serif; margin: 16px 16px 0"><b>The whole run</b>
(<a href="#">back to the violation</a>)</p>
"""


def _literal(text: str) -> str:
    """Escape text so that plotly shows it as is, without tags, entities or %{templates}."""
    return escape(text, quote=False).replace("%{", "&#37;{")


def draw(timeline: Timeline, *, everything: bool = False) -> str:
    """Render a timeline and return the HTML. See `chart.panels` for ``everything``."""
    panels = chart.panels(timeline, everything=everything)
    lanes = chart.lanes(timeline, CHARACTER)
    heights = [LANE * lanes.count, *[PANEL] * len(panels)]
    height = sum(heights) + GAP * len(panels)
    figure = make_subplots(
        rows=len(heights),
        shared_xaxes=True,
        row_heights=heights,
        vertical_spacing=GAP / height if panels else 0,
        subplot_titles=["", *(panel.title for panel in panels)],
    )
    _events(figure, timeline, lanes)
    for row, panel in enumerate(panels, 2):
        for line, dashes in zip(panel.lines, cycle(chart.DASHES)):
            dash = ",".join(f"{2 * length:g}px" for length in dashes) or "solid"
            x, y = chart.steps(line, timeline)
            figure.add_trace(
                Scatter(x=x, y=y, name=_literal(line.label), mode="lines",
                        line={"shape": "vh", "color": line.colour, "dash": dash},
                        fill="tozeroy" if line.is_filled else None, yhoverformat=",.3~r",
                        legendgroup=panel.title, legendgrouptitle_text=panel.title),
                row, 1,
            )  # fmt: skip
        figure.update_yaxes(type="linear", rangemode="tozero", row=row)
        if panel.logarithmic:
            ticks = _log_tick_count(panel, timeline)
            figure.update_yaxes(type="log", nticks=ticks, tickformat=",", row=row)
    # Share one time axis, so that hovering shows the values in every panel at once.
    axis = f"x{len(heights)}"
    figure.update_traces(xaxis=axis)
    # Repeat its labels under each panel. plotly only draws an axis that has a trace.
    for row in range(1, len(heights)):
        figure.add_trace(Scatter(x=[None], y=[None], showlegend=False), row, 1)
        figure.update_xaxes(overlaying=axis, showgrid=False, zeroline=False, row=row)
    figure.update_xaxes(
        range=[0, timeline.length], hoverformat=".1f", showticklabels=True, ticksuffix=" s"
    )
    figure.update_xaxes(title_text=_literal(chart.caption(timeline, panels)), row=len(heights))
    top = 1 - heights[0] / height  # the panels start below the events
    across = {"xref": axis, "yref": "paper", "y0": 0, "y1": top, "layer": "below"}
    bands = chart.bands(timeline)
    for colour, at, until in bands:
        figure.add_shape(x0=at, x1=until, fillcolor=chart.tint(colour), line_width=0, **across)
    # The outline still shows where a fault starts and ends if another band covers it.
    for colour, at, until in bands:
        figure.add_shape(x0=at, x1=until, line={"color": colour, "width": 0.6}, **across)
    for at in chart.kills(timeline):
        figure.add_shape(
            type="line", x0=at, x1=at, line={"color": chart.RED, "dash": "dot"}, **across
        )
    figure.update_annotations(x=0, xanchor="left", font_size=14)  # the panels' titles
    finding = _literal(timeline.finding)
    if finding:
        finding = f'<br><sup style="color: {chart.RED}">{finding}</sup>'
    figure.update_layout(
        plot_bgcolor="rgba(0, 0, 0, 0)",  # otherwise panels hide the bands below
        title={"text": f"<b>{_literal(timeline.title)}</b>{finding}", "x": 0.01},
        height=height + REST,
        template="plotly_white",
        hovermode="x unified",
        hoversubplots="axis",
    )
    body = ""
    if close_up := timeline.close_up:  # its heading replaces the figure's title
        figure.update_layout(title_text="", margin_t=30, height=height + REST - 70)
        texts = {"reason": escape(close_up.reason, quote=False), "title": escape(timeline.title)}
        body = CLOSE_UP.format(colour=chart.RED, picture=close_up_drawing.svg(close_up), **texts)
    options = {"displaylogo": False, "responsive": True}
    body += plotly_io.to_html(figure, options, include_plotlyjs=True, full_html=False)
    return PAGE.format(title=escape(timeline.title), body=body)


def _log_tick_count(panel: chart.Panel, timeline: Timeline) -> int:
    """Choose plotly's `nticks` for a logarithmic axis, so that the labels do not overlap."""
    values = [value for line in panel.lines for value in timeline.columns[line.column] if value]
    return 3 if max(values) / min(values) < 400 else 4  # 3 can leave a wide range with one label


def _events(figure: Figure, timeline: Timeline, lanes: chart.Lanes) -> None:
    """Draw the timeline's events.

    Instantaneous events share one plotly trace per marker type. Each event with a duration has its
    own trace.
    """
    # An invisible point keeps the lanes visible when there are no events.
    figure.add_trace(Scatter(x=[0], y=[0], opacity=0, hoverinfo="skip", showlegend=False), 1, 1)
    pressure_x: list[float | None] = []
    pressure_y: list[float] = []
    for label in lanes.labels:
        event = label.event
        # Add a point every second (or pixel), so that hovering works along the whole bar.
        steps = range(0, int(event["until"] - event["at"]) + 1, 1 + int(timeline.length / 2000))
        x = [*(event["at"] + step for step in steps), event["until"]]
        text = [""] * len(x)
        text[0 if label.text_at == event["at"] else -1] = _literal(label.text)
        # plotly 6 rejects the shorter #rrggbbaa notation.
        red, green, blue = bytes.fromhex(chart.colour(event["kind"]).removeprefix("#"))
        bar = {"color": f"rgba({red}, {green}, {blue}, 0.47)", "width": 15}
        if event["kind"] == "backpressure":
            bar["width"] = 0  # this trace only provides the label and the hover text
            pressure_x += [event["at"], event["until"], None]
            pressure_y += [label.lane + chart.UNDERLINE] * 3
        # An operation's bar can be far narrower than a pixel, so add a marker to it.
        mode = "lines+text+markers" if event["kind"] == "witness" else "lines+text"
        figure.add_trace(
            Scatter(x=x, y=[label.lane] * len(x), mode=mode, text=text, showlegend=False,
                    marker={"symbol": "line-ns", "size": 11, "opacity": [1, *[0] * (len(x) - 2), 1],
                            "line": {"color": chart.RED, "width": 5}},
                    textposition="middle left" if label.is_before else "middle right",
                    line=bar, hovertemplate=_literal(event["text"]), name=_literal(event["host"])),
            1, 1,
        )  # fmt: skip
    if pressure_x:
        figure.add_trace(
            Scatter(x=pressure_x, y=pressure_y, mode="lines+markers", marker_symbol="line-ns-open",
                    line={"color": chart.BLUE, "width": 1.2}, cliponaxis=False, hoverinfo="skip",
                    name="backpressure", legendgroup="events", legendgrouptitle_text="events"),
            1, 1,
        )  # fmt: skip
    moments = [event for event in timeline.events if event["until"] is None]
    for mark, marked in grouped(moments, chart.mark).items():
        figure.add_trace(
            Scatter(x=[event["at"] for event in marked],
                    y=[lanes.first[event["host"]] for event in marked], mode="markers",
                    marker={"color": mark.colour, "symbol": mark.plotly, "size": 10},
                    name=_literal(mark.label), legendgroup="events", legendgrouptitle_text="events",
                    text=[_literal(f"{event['host']}: {event['text']}") for event in marked],
                    hovertemplate="%{text}"),
            1, 1,
        )  # fmt: skip
    for lane in list(lanes.first.values())[1:]:
        figure.add_shape(type="line", xref="paper", x0=0, x1=1, y0=lane - 0.5, y1=lane - 0.5,
                         line={"color": "#cccccc", "width": 0.8})  # fmt: skip
    figure.update_yaxes(
        tickvals=list(lanes.first.values()), ticktext=[*map(_literal, lanes.first)],
        range=[lanes.count - 0.5, -0.5], showgrid=False, zeroline=False, row=1,
    )  # fmt: skip
