"""Load a recorded run's timeline, and lay it out for both the PNG and HTML renderers.

A timeline shows each host's events above a stack of panels that share a time axis. Times are in
seconds since the start of the run. For a history, that is its first operation, as in its verdict.
"""

from __future__ import annotations

import csv
import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from textwrap import shorten
from typing import Any

from faultline.cluster.faults.registry import KINDS
from faultline.cluster.observe.timeline.close_up_layout import CloseUp, read_close_up, read_witness
from faultline.cluster.runs.record_history import client_events
from faultline.cluster.runs.run_folders import HISTORY, Run
from faultline_common.reporting.formats import format_duration
from faultline_common.wording import plural

#: The maximum length of a finding, so that it fits on one line of the image.
FINDING = 150
NAN = float("nan")
# A colorblind-safe palette (Okabe and Ito, 2008).
BLUE, ORANGE, GREEN, RED = "#0072B2", "#E69F00", "#009E73", "#D55E00"
PINK, SKY, YELLOW, GREY, BLACK = "#CC79A7", "#56B4E9", "#F0E442", "#888888", "#222222"


@dataclass(frozen=True)
class Timeline:
    title: str
    axis: str
    """The label for the time axis."""
    length: float
    hosts: list[str]
    columns: dict[str, list[float | None]]
    """The columns of samples.csv."""
    events: list[dict[str, Any]]
    finding: str = ""
    """The reason for an invalid or unknown verdict."""
    close_up: CloseUp | None = None
    """The operations around the violation, for an invalid history."""


def read_timeline(run: Run) -> Timeline:
    """Load a run's timeline. Call this inside `RunFolders.as_owner`."""
    facts = run.facts
    start, length = facts["start"], facts["end"] - facts["start"]
    columns: dict[str, list[float | None]] = defaultdict(list)
    with (run.path / "samples.csv").open(newline="") as samples:
        for row in csv.DictReader(samples):
            for name, value in row.items():
                columns[name].append(float(value) if value else None)
    if facts["kind"] == "job":  # all inputs arrive at once, and that spike would dwarf the rest
        columns.pop("in", None)
    events = [json.loads(line) for line in (run.path / "events.jsonl").read_text().splitlines()]
    close_up = None
    if witness := read_witness(run):
        if (run.path / HISTORY).exists():  # a large history may have been deleted to save space
            close_up = read_close_up(run, witness, events)
        # The verdict may be newer than the events, as it is after `judge_availability`.
        events = [event for event in events if event["kind"] != "witness"]
        events += client_events((), witness)
        events.sort(key=lambda event: event["at"])
    for event in events:
        event["at"] = min(length, max(0.0, event["at"] - start))
        if event["until"] is not None:
            event["until"] = min(length, max(0.0, event["until"] - start))
        if event["kind"] == "backpressure":
            # Older runs give the seconds spent blocked, which would contradict the bar's length.
            share = f" ({event['text']})" if "%" in event["text"] else ""
            event["text"] = (
                f"backpressure for {format_duration(event['until'] - event['at'])}{share}"
            )
    unit = {"stream": "file", "history": "operation"}.get(facts["kind"], "split")
    inputs = plural(int(facts["inputs"]), facts.get("unit", unit))
    verdict = "".join(f", {text}" for text in (run.verdict, *run.unseen) if text)
    title = f"{facts['kind']} {facts['name']}: {inputs} in {format_duration(length)}{verdict}"
    if missing := facts.get("missing"):
        title += f" (no data from {', '.join(missing)})"
    start_time = datetime.fromtimestamp(start).isoformat(" ", "seconds")
    if facts["kind"] == "history":
        exact = datetime.fromtimestamp(start).isoformat(" ", "milliseconds")
        start_time = f"the first operation, at {exact}"
    axis = f"seconds since {start_time} (cluster {facts['cluster']})"
    lanes = dict.fromkeys([*facts["hosts"], *(event["host"] for event in events)])
    finding = shorten("" if run.verdict == "valid" else run.reason, FINDING, placeholder=" ...")
    return Timeline(title, axis, length, list(lanes), dict(columns), events, finding, close_up)


@dataclass(frozen=True)
class Line:
    """A chart line that plots a column of samples.csv. Values are divided by ``unit``."""

    column: str
    label: str
    colour: str
    unit: float = 1.0
    is_filled: bool = False


@dataclass(frozen=True)
class Panel:
    title: str
    lines: tuple[Line, ...]
    logarithmic: bool = False
    is_main: bool = False
    """True if the panel is drawn even without `--all`."""


PANELS = (
    Panel(
        "inputs per second",
        (Line("in", "in", BLUE), Line("out", "out", GREEN), Line("shed", "shed", RED)),
    ),
    Panel("running workers", (Line("workers", "all hosts", BLACK),)),
    Panel("total throughput (MB/s)", (Line("bytes", "out", GREEN, 1e6),)),
    Panel(
        "operations per second",
        (
            Line("answered", "succeeded", GREEN),
            Line("unanswered", "failed or unknown", BLACK),
            Line("lost", "acknowledged, then lost", RED, is_filled=True),
        ),
        is_main=True,
    ),
    Panel("input backlog", (Line("lag", "not yet counted", BLUE),)),
    Panel(
        "latency (ms)",
        (
            Line("p50_ms", "p50", SKY),
            Line("p90_ms", "p90", BLUE),
            Line("p99_ms", "p99", ORANGE),
            Line("p99.9_ms", "p99.9", RED),
            Line("max_ms", "max", GREY),
        ),
        logarithmic=True,
        is_main=True,
    ),
    Panel(
        "p99 latency by stage (ms)",
        (
            Line("injection_p99_ms", "injection", PINK),
            Line("queueing_p99_ms", "queueing", ORANGE),
            Line("processing_p99_ms", "processing", GREEN),
        ),
        logarithmic=True,
    ),
    Panel(
        "process memory (MB)",
        (
            Line("workers_memory", "workers", GREEN, 1e6),
            Line("driver_memory", "drivers", BLUE, 1e6),
        ),
    ),
)
HOSTS = (BLUE, ORANGE, GREEN, PINK, SKY, RED)
#: Dash patterns for the lines in a panel, so that color is not the only difference between them.
#: Each has the lengths of its dashes and gaps, in line widths.
DASHES = ((), (4, 1.5), (1, 1), (4, 1, 1, 1), (8, 2), (1, 2.5), (6, 1, 1, 1, 1, 1))


def panels(timeline: Timeline, *, everything: bool = False) -> list[Panel]:
    """Return the main panels, followed by the others if ``everything`` is true.

    Lines without data are left out, and so are secondary panels in which nothing changes.
    """
    columns = timeline.columns
    main: list[Panel] = []
    others: list[Panel] = []
    for panel in (
        _by_host("missing splits per replica", columns, "lacks_", is_main=True),
        _by_host("throughput per worker while busy (MB/s)", columns, "speed_", 1e6, is_main=True),
        replace(PANELS[0], is_main=any(columns.get("shed", ()))),  # no other panel shows the loss
        *PANELS[1:],
        _by_host("Redis memory (MB)", columns, "redis_", 1e6),
    ):
        kept = tuple(line for line in panel.lines if any(columns.get(line.column, ())))
        if kept and panel.is_main:
            main.append(replace(panel, lines=kept))
        elif any(len(set(columns[line.column])) > 1 for line in kept):
            others.append(replace(panel, lines=kept))
    return main + others if everything else main


def caption(timeline: Timeline, drawn: list[Panel]) -> str:
    """Return the label for the time axis, with a hint if there are more panels to see."""
    more = len(panels(timeline, everything=True)) - len(drawn)
    hint = f". Add --all to `fab timeline` to see {plural(more, 'more panel')}."
    return timeline.axis + (hint if more else "")


def _by_host(
    title: str, columns: Iterable[str], prefix: str, unit: float = 1.0, *, is_main: bool = False
) -> Panel:
    names = (name for name in columns if name.startswith(prefix))
    lines = (
        Line(name, name.removeprefix(prefix), HOSTS[number % len(HOSTS)], unit)
        for number, name in enumerate(names)
    )
    return Panel(title, tuple(lines), is_main=is_main)


@dataclass(frozen=True)
class Mark:
    """The marker style for an instantaneous event."""

    label: str
    colour: str
    matplotlib: str
    plotly: str


MARKS = {
    "kill": Mark("killed", RED, "X", "x"),
    "worker-gone": Mark("worker down", BLACK, "v", "triangle-down"),
    "worker-back": Mark("worker started", GREEN, "^", "triangle-up"),
    "redis-back": Mark("Redis started", BLUE, "D", "diamond"),
    "takeover": Mark("takeover", ORANGE, "o", "circle"),
    "adoption": Mark("adoption", BLUE, "s", "square"),
    "repair": Mark("repair", GREEN, ".", "circle-open"),
    "read-repair": Mark("read repair", GREEN, "*", "star"),
    "alike": Mark("identical digests", PINK, "P", "cross"),
    "checkpoint": Mark("checkpoint", GREY, "|", "line-ns-open"),
}
#: Band colors, keyed by effect for faults and by kind for other events.
BANDS = {
    "slows": ORANGE,
    "freezes": YELLOW,
    "crashes": BLACK,
    "cuts": PINK,
    "kills": RED,
    "stops": RED,
    "redis-away": RED,
    "witness": RED,
    "lost": RED,
}
#: Kinds of events that are not faults, and so do not shade the panels.
UNSHADED = ("backpressure", "wait", "witness", "lost")
#: Backpressure is drawn as a thin line under its label, so that it does not look like a fault. This
#: is the line's distance from the middle of its lane, in lanes.
UNDERLINE = 0.33


def mark(event: Mapping[str, Any]) -> Mark:
    kind = "kill" if _is_kill(event) else event["kind"]
    return MARKS.get(kind, Mark(kind, GREY, "s", "square"))


def colour(kind: str) -> str:
    """Return the color of the shaded band that marks this kind of event."""
    return BANDS.get(KINDS[kind].effect if kind in KINDS else kind, GREY)


def _is_kill(event: Mapping[str, Any]) -> bool:
    return event["kind"] in KINDS and KINDS[event["kind"]].effect == "kills"


def kills(timeline: Timeline) -> list[float]:
    """Return the times at which processes were killed."""
    moments = (event for event in timeline.events if event["until"] is None)
    return [event["at"] for event in moments if _is_kill(event)]


def bands(timeline: Timeline) -> list[tuple[str, float, float]]:
    """Return a (color, start, end) band per fault, merging overlapping faults of the same kind.

    The bands are in drawing order, with partitions last so that no other fault covers them.
    """
    by_kind: dict[str, list[list[float]]] = defaultdict(list)
    for event in timeline.events:
        spans = by_kind[event["kind"]]
        if event["until"] is None or event["kind"] in UNSHADED:
            continue
        if spans and event["at"] <= spans[-1][1]:
            spans[-1][1] = max(spans[-1][1], event["until"])
        else:
            spans.append([event["at"], event["until"]])
    found = [(colour(kind), at, until) for kind, spans in by_kind.items() for at, until in spans]
    return sorted(found, key=lambda band: (band[0] == BANDS["cuts"], band[1]))


def tint(colour: str) -> str:
    """Return a pale fill for a band. It is opaque, because translucent bands would mix."""
    return "#" + bytes(255 - (255 - part) // 6 for part in bytes.fromhex(colour[1:])).hex()


@dataclass(frozen=True)
class Label:
    """A labeled event bar, placed in a lane where it does not overlap other bars."""

    event: Mapping[str, Any]
    text: str
    lane: int
    text_at: float
    """The position of the text: the start of the bar, or its end if the text does not fit inside.
    """
    is_before: bool
    """True if the text goes to the left of ``text_at`` because there is no room on the right."""


@dataclass(frozen=True)
class Lanes:
    """The layout of a timeline's event panel, which is divided into horizontal lanes.

    Each host has one lane for instantaneous events, followed by lanes for events with a duration,
    and one for backpressure if there was any.
    """

    first: dict[str, int]
    labels: list[Label]
    count: int


def lanes(timeline: Timeline, character: float) -> Lanes:
    """Lay out the timeline's event panel.

    ``character`` is the width of one character of label text, as a fraction of the time axis.
    """
    first: dict[str, int] = {}
    labels: list[Label] = []
    count = 0
    for host in timeline.hosts:
        first[host] = count
        free: list[float] = []  # when each lane becomes free
        own = [e for e in timeline.events if e["host"] == host and e["until"] is not None]
        pressure = [event for event in own if event["kind"] == "backpressure"]
        for event in (event for event in own if event["kind"] != "backpressure"):
            width = character * timeline.length * (len(event["text"]) + 2)
            begin, end = event["at"], event["until"]
            text_at = begin if begin + width <= end else end
            is_before = text_at + width > timeline.length
            if is_before:
                text_at = begin
                begin -= width
            lane = next((n for n, until in enumerate(free) if until <= begin), len(free))
            free[lane : lane + 1] = [max(end, text_at if is_before else text_at + width)]
            labels.append(Label(event, event["text"], count + 1 + lane, text_at, is_before))
        count += 1 + len(free)
        for event in pressure:  # these often come in bursts, so shorten the labels to fit
            room = (event["until"] - event["at"]) / (character * timeline.length)
            text = next((text for text in (event["text"], "backpressure") if len(text) < room), "")
            labels.append(Label(event, text, count, event["at"], is_before=False))
        count += bool(pressure)
    return Lanes(first, labels, count)


def steps(line: Line, timeline: Timeline) -> tuple[list[float], list[float]]:
    """Return the x and y coordinates for a step plot, using NaN for missing measurements.

    The first point marks the start of the first step. Each later point marks the end of a step.
    """
    ends = [float(end or 0) for end in timeline.columns["second"]]
    values = [
        NAN if value is None else value / line.unit for value in timeline.columns[line.column]
    ]
    return [0.0, *ends], [values[0], *values]
