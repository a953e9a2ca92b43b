"""Draw the close-up of a violation. The PNG image and the HTML page show the same drawing."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Sequence
from html import escape
from itertools import permutations
from typing import Any

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

from faultline.cluster.observe.timeline import timeline_chart as chart
from faultline.cluster.observe.timeline.close_up_layout import (
    CHARACTER,
    SKIP,
    Bar,
    CloseUp,
    Span,
    ends,
)
from faultline.history.linearizability.register_steps import effect
from faultline.history.operation import OK, REGISTERS, Operation
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

#: Sizes in pixels: the margins, and the heights of a fault's row and of a line of text.
LEFT, RIGHT, TOP, BOTTOM, SPAN, LINE = 125, 35, 40, 62, 26, 15
#: The longest name of a client that fits in the left margin.
NAME = 14
#: A darker red than the chart's, so that white text is legible on it.
GUILTY = "#B3300B"
LEGEND = (
    "The red operations prove the violation. Time runs from left to right and is not to scale, but"
    " two bars overlap only if their operations did."
)
ARROWS = " An arrow shows where a value came from."
FONT: Any = {"family": "monospace", "size": 8.7, "va": "center", "parse_math": False}


def size(close_up: CloseUp) -> tuple[float, float]:
    """Return the drawing's width and height in inches, at 100 pixels per inch."""
    rows = sum(map(len, close_up.lanes.values()))
    height = TOP + SPAN * len(close_up.spans) + rows * _row_height(close_up) + 8 + BOTTOM
    return round(LEFT + close_up.width + RIGHT) / 100, height / 100


def _bars(close_up: CloseUp) -> Iterator[Bar]:
    return (bar for rows in close_up.lanes.values() for row in rows for bar in row)


def _row_height(close_up: CloseUp) -> int:
    return LINE * max(len(bar.lines) for bar in _bars(close_up)) + 22


def svg(close_up: CloseUp) -> str:
    """Return the drawing as an SVG element, in which each operation has a tooltip."""
    figure, text = Figure(figsize=size(close_up), dpi=100), io.StringIO()
    draw(figure.add_axes((0, 0, 1, 1)), close_up)
    with mpl.rc_context({"svg.fonttype": "none"}):
        figure.savefig(text, format="svg", metadata={"Creator": None, "Date": None})
    details = [escape(_details(bar.operation)) for bar in _bars(close_up)]
    element = re.sub(
        r'<g id="operation-(\d+)">',
        lambda found: f"{found[0]}<title>{details[int(found[1])]}</title>",
        text.getvalue().partition("<svg")[2],
    )
    width = 100 * size(close_up)[0]
    style = f"width: 100%; height: auto; min-width: {0.75 * width:.0f}px; max-width: {width:.0f}px"
    return f'<style>#violation text {{pointer-events: none}}</style><svg style="{style}"{element}'


def _details(one: Operation) -> str:
    times = f"{one.began:.6f} to {one.ended:.6f} s"
    return f"{one.process}: {one}{one.outcome}\n{times}\n{one.error}".strip()


def draw(axes: Any, close_up: CloseUp) -> None:
    """Draw on axes that have the dimensions given by `size`."""
    width, height = (100 * inches for inches in size(close_up))
    axes.set(xlim=(-LEFT, width - LEFT), ylim=(height, 0), in_layout=False)
    axes.set_axis_off()
    bottom, top = height - BOTTOM, TOP + SPAN * len(close_up.spans)
    for number, span in enumerate(close_up.spans):
        _span(axes, close_up, span, TOP + SPAN * number, (top, bottom))
    arrows = _arrows(axes, close_up, _lanes(axes, close_up, top))
    axes.text(16 - LEFT, TOP / 2, LEGEND + (ARROWS if arrows else ""), va="center", size=10.5)
    _time_axis(axes, close_up, bottom)
    if hidden := [plural(n, f"more {unit}") for unit, n in close_up.hidden.items() if n > 0]:
        axes.text(0, bottom + 44, f"Not shown: {format_list(hidden)}.", va="center", size=10.5)


def _span(axes: Any, close_up: CloseUp, span: Span, y: float, lanes: tuple[float, float]) -> None:
    """Draw a fault as a labeled bar, and shade the lanes below it."""
    left, right = (close_up.x[point] for point in ends(span))
    colour = chart.colour(span.kind)
    axes.add_patch(Rectangle((left, y), right - left, SPAN - 5, color=colour, alpha=0.4))
    if span.kind != "lost":
        axes.fill_between([left, right], *lanes, color=chart.tint(colour), linewidth=0, zorder=0)
        axes.vlines([left, right], y, lanes[1], color=colour, linewidth=0.8, zorder=0.5)
    until = "" if span.ended == span.began else f" to {span.ended:.1f}"
    text = f"{_clipped(span.text, 150)}, {span.began:.1f}{until} s"
    x = 8 + max(0, min(left, close_up.width - CHARACTER * len(text) - 16))
    axes.text(x, y + SPAN / 2 - 2, text, **FONT)
    label = "lost" if span.kind == "lost" else "fault"
    axes.text(-12, y + SPAN / 2 - 2, label, ha="right", color="#555555", **FONT)


def _clipped(text: str, length: int) -> str:
    text = " ".join(text.split())
    return text if len(text) <= length else f"{text[: length // 2]}…{text[-(length // 2) :]}"


def _lanes(axes: Any, close_up: CloseUp, y: float) -> list[tuple[Operation, float]]:
    """Draw the lanes, and return each guilty operation with its vertical position."""
    height, number = _row_height(close_up), 0
    guilty: list[tuple[Operation, float]] = []
    for client, rows in close_up.lanes.items():
        axes.hlines(y, 16 - LEFT, close_up.width, color="#cccccc", linewidth=0.8, zorder=0.5)
        middle = y + height / 2
        axes.text(-12, middle, _clipped(client, NAME), ha="right", weight="bold", **FONT)
        for gap in (gap for gap in close_up.omitted if gap.client == client):
            left, right = close_up.x[gap.left], close_up.x[gap.right]
            axes.plot([left + 3, right - 3], [middle] * 2, ":", color=chart.GREY, linewidth=1.2)
            text = f"{gap.number:,} more"
            axes.text((left + right) / 2, middle - 10, text, ha="center", color="#555555", **FONT)
        for row in rows:
            for bar in row:
                _operation(axes, close_up, bar, y + height / 2, f"operation-{number}")
                number += 1
            guilty += ((bar.operation, y + height / 2) for bar in row if bar.is_guilty)
            y += height
    return guilty


def _arrows(axes: Any, close_up: CloseUp, guilty: Sequence[tuple[Operation, float]]) -> bool:
    """Connect each guilty write to the operations that saw its value. Return False if none did."""
    is_drawn = False
    style = {"arrowstyle": "-|>", "color": chart.BLACK, "lw": 1.2, "shrinkA": 0, "shrinkB": 0}
    registers = [(one, y) for one, y in guilty if one.kind in REGISTERS]
    for (write, start), (reader, end) in permutations(registers, 2):
        value = effect(write)[1]
        if value and (write.of, value, OK) == (reader.of, effect(reader)[0], reader.result):
            tail, head = close_up.x[ends(write)[1]], close_up.x[ends(reader)[0]]
            curve = {"connectionstyle": f"arc3,rad={-min(0.3, 50 / max(1, abs(head - tail)))}"}
            axes.annotate("", (head, end), (tail, start), arrowprops=style | curve, zorder=2.5)
            is_drawn = True
    return is_drawn


def _operation(axes: Any, close_up: CloseUp, bar: Bar, y: float, id_: str) -> None:
    """Draw a labeled bar. It is hollow and dashed if the operation did not succeed."""
    left, right = (close_up.x[point] for point in ends(bar.operation))
    is_ok, height = bar.operation.result == OK, LINE * len(bar.lines) + 8
    edge, fill, ink = (GUILTY, GUILTY, "white") if bar.is_guilty else ("#7A9BB5", "#E3EEF6", "#333")
    if not is_ok:
        fill, ink = "white", GUILTY if bar.is_guilty else ink
    outline: Any = {"ec": edge, "lw": 2 if bar.is_guilty else 0.8, "ls": "-" if is_ok else "--"}
    corner = left, y - height / 2
    axes.add_patch(Rectangle(corner, right - left, height, fc=fill, gid=id_, zorder=2, **outline))
    font = FONT | {"color": ink, "ha": "center", "weight": "bold" if bar.is_guilty else "normal"}
    for number, line in enumerate(bar.lines):
        axes.text((left + right) / 2, y + LINE * (number + 0.5 - len(bar.lines) / 2), line, **font)


def _time_axis(axes: Any, close_up: CloseUp, bottom: float) -> None:
    """Label as many points as fit, and mark the long stretches of time."""
    axes.hlines(bottom, 16 - LEFT, close_up.width, color=chart.GREY, linewidth=0.8)
    guilty = [ends(bar.operation)[0] for bar in _bars(close_up) if bar.is_guilty]
    labelled: list[float] = []
    for point in (*guilty, *close_up.x):
        x = close_up.x[point]
        if all(abs(x - other) >= SKIP for other in labelled):
            labelled.append(x)
            axes.vlines(x, bottom, bottom + 6, color=chart.GREY, linewidth=0.8)
            axes.text(x, bottom + 19, f"{point[0]:.3f} s", ha="center", **FONT)
    for left, right in close_up.jumps:
        x = (close_up.x[left] + close_up.x[right]) / 2
        text = f"+{right[0] - left[0]:,.2f} s"
        axes.text(
            x, bottom, text, ha="center", bbox={"fc": "white", "ec": "#bbb", "pad": 2}, **FONT
        )
