"""Draw the close-up of a violation. The PNG image and the HTML page show the same drawing.

All positions and sizes are in pixels. The lanes start at x = 0, and y grows downward.
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Sequence
from itertools import permutations
from typing import Any, NamedTuple

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

from faultline.cluster.observe.timeline import timeline_chart as chart
from faultline.cluster.observe.timeline.close_up_layout import (
    CHARACTER_WIDTH,
    SKIP_WIDTH,
    Bar,
    CloseUp,
    Omitted,
    Span,
    end_point,
    start_point,
)
from faultline.cluster.observe.timeline.glyphs import text_for_other_fonts
from faultline.history.linearizability.register_steps import effect
from faultline.history.operation import OK, REGISTERS, Operation
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

PIXELS_PER_INCH = 100
LEFT_MARGIN = 125
RIGHT_MARGIN = 35
TOP_MARGIN = 40
BOTTOM_MARGIN = 62
#: Where the legend and the horizontal lines start, and where the names of the rows end.
LEFT_EDGE = 16 - LEFT_MARGIN
NAME_RIGHT = -12
SPAN_ROW_HEIGHT = 26
SPAN_BAR_HEIGHT = 21
SPAN_TEXT_PADDING = 8
LINE_HEIGHT = 15
#: How much taller than its text a bar is, and a row of bars.
BAR_PADDING = 8
ROW_PADDING = 22
#: The space between the last lane and the time axis.
AXIS_GAP = 8
#: How far below the time axis its ticks end, its labels are, and the note on what is not shown.
TICK_LENGTH = 6
TICK_LABEL_OFFSET = 19
FOOTNOTE_OFFSET = 44
#: An arrow bends by at most this fraction of its length, and a long one by ARROW_BEND pixels.
MAX_ARROW_CURVATURE = 0.3
ARROW_BEND = 50
#: The maximum lengths of a client's name and of a fault's description, in characters.
MAX_NAME_LENGTH = 14
MAX_SPAN_TEXT_LENGTH = 150

#: A darker red than the chart's, so that white text is legible on it.
GUILTY_RED = "#B3300B"
DARK_GREY = "#555555"
LABEL_FONT: dict[str, Any] = {
    "family": "monospace",
    "size": 8.7,
    "va": "center",
    "parse_math": False,
}
NOTE_FONT_SIZE = 10.5
LEGEND = (
    "The red operations show the violation. Time runs from left to right and is not to scale, but"
    " two bars overlap only if their operations did."
)
ARROW_LEGEND = "An arrow shows where a value came from."
#: The start of a bar in matplotlib's SVG output, with its index in `CloseUp.bars`.
_BAR_START_TAG = re.compile(r'<g id="operation-(?P<index>\d+)">')


class Size(NamedTuple):
    """A width and a height, in inches."""

    width: float
    height: float


class SvgBar(NamedTuple):
    """The SVG markup up to and including the start tag of a bar, and the text of its tooltip."""

    markup_before: str
    tooltip: str


class SvgDrawing(NamedTuple):
    """A close-up as SVG markup, cut into pieces at the places where the web page adds to it.

    The markup begins with the attributes of the root element, after its name.
    """

    width_pixels: float
    bars: list[SvgBar]
    remaining_markup: str


class _PlacedBar(NamedTuple):
    bar: Bar
    #: The vertical position of the middle of the bar.
    y: float


class _BarColours(NamedTuple):
    edge: str
    fill: str
    text: str


def size(close_up: CloseUp) -> Size:
    """Return the size that a close-up needs."""
    row_count = sum(len(lane) for lane in close_up.lanes.values())
    lanes_bottom = _lanes_top(close_up) + row_count * _row_height(close_up)
    height = lanes_bottom + AXIS_GAP + BOTTOM_MARGIN
    width = round(LEFT_MARGIN + close_up.width + RIGHT_MARGIN)
    return Size(width / PIXELS_PER_INCH, height / PIXELS_PER_INCH)


def _lanes_top(close_up: CloseUp) -> int:
    return TOP_MARGIN + SPAN_ROW_HEIGHT * len(close_up.spans)


def _row_height(close_up: CloseUp) -> int:
    return LINE_HEIGHT * max(len(bar.lines) for bar in close_up.bars) + ROW_PADDING


def draw_svg(close_up: CloseUp) -> SvgDrawing:
    """Draw a close-up as SVG, cut after each bar's start tag so that a tooltip can be added."""
    markup = _svg_markup(close_up)

    bars = close_up.bars
    pieces = []
    previous_cut = 0
    for start_tag in _BAR_START_TAG.finditer(markup):
        bar = bars[int(start_tag["index"])]
        cut = start_tag.end()
        pieces.append(SvgBar(markup[previous_cut:cut], _tooltip(bar.operation)))
        previous_cut = cut

    width_pixels = PIXELS_PER_INCH * size(close_up).width
    return SvgDrawing(width_pixels, pieces, remaining_markup=markup[previous_cut:])


def _svg_markup(close_up: CloseUp) -> str:
    """Draw a close-up as an SVG document, and return everything after its opening `<svg`."""
    figure = Figure(figsize=size(close_up), dpi=PIXELS_PER_INCH)
    draw(figure.add_axes((0, 0, 1, 1)), close_up)

    file = io.StringIO()
    with mpl.rc_context({"svg.fonttype": "none"}), text_for_other_fonts():  # text, not outlines
        figure.savefig(file, format="svg", metadata={"Creator": None, "Date": None})
    _, _, markup = file.getvalue().partition("<svg")
    return markup


def _tooltip(operation: Operation) -> str:
    lines = [
        f"{operation.process}: {operation}{operation.outcome}",
        f"{operation.began:.6f} to {operation.ended:.6f} s",
        operation.error,
    ]
    return "\n".join(lines).strip()


def draw(axes: Axes, close_up: CloseUp) -> None:
    """Draw a close-up on axes that have the dimensions given by `size`."""
    inches = size(close_up)
    width = PIXELS_PER_INCH * inches.width
    height = PIXELS_PER_INCH * inches.height
    axes.set(xlim=(-LEFT_MARGIN, width - LEFT_MARGIN), ylim=(height, 0), in_layout=False)
    axes.set_axis_off()

    axis_y = height - BOTTOM_MARGIN
    for row, span in enumerate(close_up.spans):
        _draw_span(axes, close_up, span, top=TOP_MARGIN + SPAN_ROW_HEIGHT * row, axis_y=axis_y)

    placed_bars = _draw_lanes(axes, close_up)
    arrows = _writes_and_their_readers(placed_bars)
    for write, reader in arrows:
        _draw_arrow(axes, close_up, write, reader)

    legend = f"{LEGEND} {ARROW_LEGEND}" if arrows else LEGEND
    axes.text(LEFT_EDGE, TOP_MARGIN / 2, legend, va="center", size=NOTE_FONT_SIZE)
    _draw_time_axis(axes, close_up, axis_y)
    _draw_jumps(axes, close_up, axis_y)
    _draw_footnote(axes, close_up, axis_y + FOOTNOTE_OFFSET)


def _draw_span(axes: Axes, close_up: CloseUp, span: Span, top: float, axis_y: float) -> None:
    """Draw a fault or a loss as a labeled bar. A fault also shades the lanes below it."""
    left = close_up.x[start_point(span)]
    right = close_up.x[end_point(span)]
    colour = chart.colour(span.kind, span.traits)
    axes.add_patch(Rectangle((left, top), right - left, SPAN_BAR_HEIGHT, color=colour, alpha=0.4))

    if not span.is_loss:
        lanes_top = _lanes_top(close_up)
        shade = chart.tint(colour)
        axes.fill_between([left, right], lanes_top, axis_y, color=shade, linewidth=0, zorder=0)
        axes.vlines([left, right], top, axis_y, color=colour, linewidth=0.8, zorder=0.5)

    _label_span(axes, close_up, span, left, top)


def _label_span(axes: Axes, close_up: CloseUp, span: Span, left: float, top: float) -> None:
    """Write a span's description on its bar, and the name of its row in the margin."""
    text = _span_label(span)

    # The text starts where the bar does, unless it would then run past the end of the lanes.
    rightmost_start = close_up.width - CHARACTER_WIDTH * len(text) - 2 * SPAN_TEXT_PADDING
    start = min(left, rightmost_start)
    text_x = SPAN_TEXT_PADDING + max(0, start)
    text_y = top + math.ceil(SPAN_BAR_HEIGHT / 2)
    axes.text(text_x, text_y, text, **LABEL_FONT)

    row_name = "lost" if span.is_loss else "fault"
    axes.text(NAME_RIGHT, text_y, row_name, ha="right", color=DARK_GREY, **LABEL_FONT)


def _span_label(span: Span) -> str:
    description = _shorten_middle(span.text, MAX_SPAN_TEXT_LENGTH)
    if span.ended == span.began:
        return f"{description}, {span.began:.1f} s"
    return f"{description}, {span.began:.1f} to {span.ended:.1f} s"


def _shorten_middle(text: str, length: int) -> str:
    """Put text on one line, and replace its middle with an ellipsis if it is too long."""
    text = " ".join(text.split())
    if len(text) <= length:
        return text
    half = length // 2
    return f"{text[:half]}…{text[-half:]}"


def _draw_lanes(axes: Axes, close_up: CloseUp) -> list[_PlacedBar]:
    """Draw each client's lane, and return all the bars with their vertical positions."""
    row_height = _row_height(close_up)
    row_top = _lanes_top(close_up)
    placed_bars: list[_PlacedBar] = []
    for client, lane in close_up.lanes.items():
        _draw_lane_heading(axes, close_up, client, row_top, row_height)
        for row in lane:
            for bar in row:
                placed_bar = _PlacedBar(bar, y=row_top + row_height / 2)
                _draw_bar(axes, close_up, placed_bar, svg_id=f"operation-{len(placed_bars)}")
                placed_bars.append(placed_bar)
            row_top += row_height
    return placed_bars


def _draw_lane_heading(
    axes: Axes, close_up: CloseUp, client: str, top: float, row_height: float
) -> None:
    """Draw the line above a client's lane, and the name and the gaps in its top row."""
    axes.hlines(top, LEFT_EDGE, close_up.width, color=chart.LIGHT_GREY, linewidth=0.8, zorder=0.5)

    y = top + row_height / 2
    name = _shorten_middle(client, MAX_NAME_LENGTH)
    axes.text(NAME_RIGHT, y, name, ha="right", weight="bold", **LABEL_FONT)
    for gap in close_up.omitted:
        if gap.client == client:
            _draw_gap(axes, close_up, gap, y)


def _draw_gap(axes: Axes, close_up: CloseUp, gap: Omitted, y: float) -> None:
    """Draw a dotted line in place of the operations that are left out, with their number above."""
    left = close_up.x[gap.left]
    right = close_up.x[gap.right]
    axes.plot([left + 3, right - 3], [y, y], ":", color=chart.GREY, linewidth=1.2)

    text = f"{gap.number:,} more"
    axes.text((left + right) / 2, y - 10, text, ha="center", color=DARK_GREY, **LABEL_FONT)


def _draw_bar(axes: Axes, close_up: CloseUp, placed_bar: _PlacedBar, svg_id: str) -> None:
    """Draw an operation as a labeled bar. It is dashed if the operation did not succeed."""
    bar, y = placed_bar
    left = close_up.x[start_point(bar.operation)]
    right = close_up.x[end_point(bar.operation)]
    height = LINE_HEIGHT * len(bar.lines) + BAR_PADDING
    colours = _bar_colours(bar)

    rectangle = Rectangle(
        (left, y - height / 2),
        width=right - left,
        height=height,
        facecolor=colours.fill,
        edgecolor=colours.edge,
        linewidth=2 if bar.is_guilty else 0.8,
        linestyle="-" if bar.operation.result == OK else "--",
        gid=svg_id,
        zorder=2,
    )
    axes.add_patch(rectangle)

    centre_x = (left + right) / 2
    weight = "bold" if bar.is_guilty else "normal"
    middle_line = (len(bar.lines) - 1) / 2
    for number, line in enumerate(bar.lines):
        line_y = y + LINE_HEIGHT * (number - middle_line)
        axes.text(
            centre_x, line_y, line, color=colours.text, ha="center", weight=weight, **LABEL_FONT
        )


def _bar_colours(bar: Bar) -> _BarColours:
    """Return red for a guilty operation and blue for others. Only a successful one is filled."""
    has_succeeded = bar.operation.result == OK
    if not bar.is_guilty:
        fill = "#E3EEF6" if has_succeeded else "white"
        return _BarColours(edge="#7A9BB5", fill=fill, text="#333")
    if has_succeeded:
        return _BarColours(edge=GUILTY_RED, fill=GUILTY_RED, text="white")
    return _BarColours(edge=GUILTY_RED, fill="white", text=GUILTY_RED)


def _writes_and_their_readers(
    placed_bars: Sequence[_PlacedBar],
) -> list[tuple[_PlacedBar, _PlacedBar]]:
    """Pair each guilty write to a register with every guilty operation that saw its value."""
    candidates = [
        placed
        for placed in placed_bars
        if placed.bar.is_guilty and placed.bar.operation.kind in REGISTERS
    ]
    return [
        (write, reader)
        for write, reader in permutations(candidates, 2)
        if _saw_value_of(reader.bar.operation, write.bar.operation)
    ]


def _saw_value_of(reader: Operation, write: Operation) -> bool:
    if reader.of != write.of or reader.result != OK:
        return False
    seen_value, _ = effect(reader)
    _, stored_value = effect(write)
    return bool(stored_value) and seen_value == stored_value


def _draw_arrow(axes: Axes, close_up: CloseUp, write: _PlacedBar, reader: _PlacedBar) -> None:
    """Draw a curved arrow from the end of a write to the start of an operation that saw it."""
    tail_x = close_up.x[end_point(write.bar.operation)]
    head_x = close_up.x[start_point(reader.bar.operation)]
    length = max(1, abs(head_x - tail_x))
    curvature = min(MAX_ARROW_CURVATURE, ARROW_BEND / length)

    style = {
        "arrowstyle": "-|>",
        "color": chart.BLACK,
        "linewidth": 1.2,
        "shrinkA": 0,
        "shrinkB": 0,
        "connectionstyle": f"arc3,rad={-curvature}",
    }
    axes.annotate("", xy=(head_x, reader.y), xytext=(tail_x, write.y), arrowprops=style, zorder=2.5)


def _draw_time_axis(axes: Axes, close_up: CloseUp, y: float) -> None:
    """Draw the time axis, and label as many points as fit. The guilty operations take priority."""
    axes.hlines(y, LEFT_EDGE, close_up.width, color=chart.GREY, linewidth=0.8)

    guilty_starts = [start_point(bar.operation) for bar in close_up.bars if bar.is_guilty]
    labelled_positions: list[float] = []
    for point in [*guilty_starts, *close_up.x]:
        x = close_up.x[point]
        if any(abs(x - other) < SKIP_WIDTH for other in labelled_positions):
            continue

        labelled_positions.append(x)
        axes.vlines(x, y, y + TICK_LENGTH, color=chart.GREY, linewidth=0.8)
        axes.text(x, y + TICK_LABEL_OFFSET, f"{point.time:.3f} s", ha="center", **LABEL_FONT)


def _draw_jumps(axes: Axes, close_up: CloseUp, y: float) -> None:
    """Mark each long stretch of time on the time axis with its duration."""
    box = {"facecolor": "white", "edgecolor": "#bbb", "pad": 2}
    for left, right in close_up.jumps:
        x = (close_up.x[left] + close_up.x[right]) / 2
        axes.text(x, y, f"+{right.time - left.time:,.2f} s", ha="center", bbox=box, **LABEL_FONT)


def _draw_footnote(axes: Axes, close_up: CloseUp, y: float) -> None:
    hidden = [plural(count, f"more {noun}") for noun, count in close_up.hidden.items() if count > 0]
    if hidden:
        axes.text(0, y, f"Not shown: {format_list(hidden)}.", va="center", size=NOTE_FONT_SIZE)
