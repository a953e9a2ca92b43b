"""Choose the panels of a timeline, and the columns of samples.csv that each of them plots."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import cycle

from faultline.cluster.observe.timeline.timeline_chart import (
    BLACK,
    BLUE,
    GREEN,
    GREY,
    HOSTS,
    NAN,
    ORANGE,
    PINK,
    RED,
    SKY,
    Columns,
    Timeline,
)
from faultline_common.wording import plural

MEGABYTE = 1e6
#: Dash patterns for the lines in a panel, so that color is not the only difference between them.
#: Each has the lengths of its dashes and gaps, in line widths.
DASHES = ((), (4, 1.5), (1, 1), (4, 1, 1, 1), (8, 2), (1, 2.5), (6, 1, 1, 1, 1, 1))


@dataclass(frozen=True)
class Series:
    """A chart line that plots a column of samples.csv. Values are divided by ``unit``."""

    column: str
    label: str
    colour: str
    unit: float = 1.0
    is_filled: bool = False


@dataclass(frozen=True)
class Panel:
    title: str
    lines: tuple[Series, ...]
    logarithmic: bool = False
    #: True if the panel is drawn even without `--all`.
    is_main: bool = False


INPUTS_PANEL = Panel(
    "inputs per second",
    (Series("in", "in", BLUE), Series("out", "out", GREEN), Series("shed", "shed", RED)),
)
#: The panels that are the same for every run, whatever its hosts.
FIXED_PANELS = (
    Panel("running workers", (Series("workers", "all hosts", BLACK),)),
    Panel("total throughput (MB/s)", (Series("bytes", "out", GREEN, unit=MEGABYTE),)),
    Panel(
        "operations per second",
        (
            Series("answered", "succeeded", GREEN),
            Series("unanswered", "failed or unknown", BLACK),
            Series("lost", "acknowledged, then lost", RED, is_filled=True),
        ),
        is_main=True,
    ),
    Panel("input backlog", (Series("lag", "not yet counted", BLUE),)),
    Panel(
        "latency (ms)",
        (
            Series("p50_ms", "p50", SKY),
            Series("p90_ms", "p90", BLUE),
            Series("p99_ms", "p99", ORANGE),
            Series("p99.9_ms", "p99.9", RED),
            Series("max_ms", "max", GREY),
        ),
        logarithmic=True,
        is_main=True,
    ),
    Panel(
        "p99 latency by stage (ms)",
        (
            Series("injection_p99_ms", "injection", PINK),
            Series("queueing_p99_ms", "queueing", ORANGE),
            Series("processing_p99_ms", "processing", GREEN),
        ),
        logarithmic=True,
    ),
    Panel(
        "process memory (MB)",
        (
            Series("workers_memory", "workers", GREEN, unit=MEGABYTE),
            Series("driver_memory", "drivers", BLUE, unit=MEGABYTE),
        ),
    ),
)


def panels(timeline: Timeline, *, everything: bool = False) -> list[Panel]:
    """Return the main panels, followed by the others if ``everything`` is true.

    Lines without data are left out, and so are secondary panels in which nothing changes.
    """
    columns = timeline.columns
    panels_with_data = []
    for panel in _possible_panels(columns):
        lines_with_data = [line for line in panel.lines if any(columns.get(line.column, ()))]
        if lines_with_data:
            panels_with_data.append(replace(panel, lines=tuple(lines_with_data)))

    main_panels = [panel for panel in panels_with_data if panel.is_main]
    if not everything:
        return main_panels

    secondary_panels = [panel for panel in panels_with_data if not panel.is_main]
    return main_panels + [panel for panel in secondary_panels if _varies(panel, columns)]


def _varies(panel: Panel, columns: Columns) -> bool:
    """Return True if any of a panel's lines has more than one value."""
    return any(len(set(columns[line.column])) > 1 for line in panel.lines)


def _possible_panels(columns: Columns) -> list[Panel]:
    """Return every panel that a run could have, from top to bottom."""
    missing_splits = _series_with_prefix(columns, "lacks_")
    worker_speeds = _series_with_prefix(columns, "speed_", unit=MEGABYTE)
    redis_memory = _series_with_prefix(columns, "redis_", unit=MEGABYTE)
    has_shed_files = any(columns.get("shed", ()))
    return [
        Panel("missing splits per replica", missing_splits, is_main=True),
        Panel("throughput per worker while busy (MB/s)", worker_speeds, is_main=True),
        replace(INPUTS_PANEL, is_main=has_shed_files),  # no other panel shows the loss
        *FIXED_PANELS,
        Panel("Redis memory (MB)", redis_memory),
    ]


def _series_with_prefix(columns: Columns, prefix: str, unit: float = 1.0) -> tuple[Series, ...]:
    """Return a line for each column such as "redis_h1", labeled with the rest of its name."""
    names = [name for name in columns if name.startswith(prefix)]
    return tuple(
        Series(name, name.removeprefix(prefix), colour, unit)
        for name, colour in zip(names, cycle(HOSTS))
    )


def caption(timeline: Timeline, drawn_panels: list[Panel]) -> str:
    """Return the label for the time axis, with a hint if there are more panels to see."""
    hidden_count = len(panels(timeline, everything=True)) - len(drawn_panels)
    if not hidden_count:
        return timeline.axis
    more_panels = plural(hidden_count, "more panel")
    return f"{timeline.axis}. Add --all to `fab timeline` to see {more_panels}."


def step_coordinates(line: Series, timeline: Timeline) -> tuple[list[float], list[float]]:
    """Return the x and y coordinates for a step plot, using NaN for missing measurements.

    The first point marks the start of the first step. Each later point marks the end of a step.
    """
    step_ends = [float(second or 0) for second in timeline.columns["second"]]
    measurements = timeline.columns[line.column]
    values = [NAN if value is None else value / line.unit for value in measurements]
    return [0.0, *step_ends], [values[0], *values]
