"""A recorded run's timeline, and the colors and markers that the image and the web page share.

A timeline shows each host's events above a stack of panels that share a time axis. Times are in
seconds since the start of the run. For a history, that is its first operation, as in its verdict.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from textwrap import shorten
from typing import NamedTuple

from faultline.cluster.observe.timeline.close_up_layout import CloseUp, read_close_up, read_witness
from faultline.cluster.runs.events import Event
from faultline.cluster.runs.history_measurements import witness_events
from faultline.cluster.runs.run_folders import HISTORY, Run
from faultline.history.operation import grouped
from faultline_common.reporting.formats import format_duration
from faultline_common.wording import plural
from provision.agent.traits import Trait

#: The maximum length of a finding, so that it fits on one line of the image.
MAX_FINDING_LENGTH = 150
#: What the inputs of each kind of run are called. A job's inputs are splits.
INPUT_NOUNS = {"stream": "file", "history": "operation", "chaos": "job"}
NAN = float("nan")

# A colorblind-safe palette (Okabe and Ito, 2008).
BLUE = "#0072B2"
ORANGE = "#E69F00"
GREEN = "#009E73"
RED = "#D55E00"
PINK = "#CC79A7"
SKY = "#56B4E9"
YELLOW = "#F0E442"
GREY = "#888888"
BLACK = "#222222"
#: The color of the lines that separate lanes.
LIGHT_GREY = "#cccccc"
#: The colors for lines that each belong to a host or a worker.
HOSTS = (BLUE, ORANGE, GREEN, PINK, SKY, RED)

#: The columns of samples.csv, by name. A value that was not measured is None.
Columns = dict[str, list[float | None]]


@dataclass(frozen=True)
class Timeline:
    title: str
    #: The label for the time axis.
    axis: str
    #: The duration of the run, in seconds.
    length: float
    #: The hosts and clients that have lanes for their events.
    hosts: list[str]
    columns: Columns
    events: list[Event]
    #: The reason for an invalid or unknown verdict.
    finding: str = ""
    #: The operations around the violation, for an invalid history.
    close_up: CloseUp | None = None

    @property
    def instantaneous_events(self) -> list[Event]:
        return [event for event in self.events if event["until"] is None]


def read_timeline(run: Run) -> Timeline:
    """Load a run's timeline. Call this inside `RunFolders.as_owner`."""
    columns = _read_columns(run)
    events = run.read_events()

    witness = read_witness(run)
    close_up = None
    # A large history may have been deleted to save space.
    if witness and (run.path / HISTORY).exists():
        close_up = read_close_up(run, witness, events)

    if witness:
        # Replace the recorded witness, because `judge_availability` can change the verdict later.
        other_events = [event for event in events if event["kind"] != "witness"]
        events = sorted([*other_events, *witness_events(witness)], key=lambda event: event["at"])

    finding = "" if run.verdict == "valid" else run.reason
    return Timeline(
        title=_title(run),
        axis=_axis_label(run),
        length=run.end - run.start,
        hosts=_lane_names(run, events),
        columns=columns,
        events=[_event_on_timeline(event, run) for event in events],
        finding=shorten(finding, MAX_FINDING_LENGTH, placeholder=" ..."),
        close_up=close_up,
    )


def _read_columns(run: Run) -> Columns:
    columns: Columns = defaultdict(list)
    for row in run.read_samples():
        for name, value in row.items():
            columns[name].append(value)

    if run.kind == "job":  # all inputs arrive at once, and that spike would dwarf the rest
        columns.pop("in", None)
    return dict(columns)


def _lane_names(run: Run, events: Iterable[Event]) -> list[str]:
    """Return the cluster's hosts, followed by the clients that have events."""
    names = [*run.facts["hosts"], *(event["host"] for event in events)]
    return list(dict.fromkeys(names))


def _event_on_timeline(recorded: Event, run: Run) -> Event:
    """Return a copy of an event with its times relative to the run, and clamped to its duration."""

    def seconds_into_run(at: float) -> float:
        return min(run.end - run.start, max(0.0, at - run.start))

    event = recorded.copy()
    event["at"] = seconds_into_run(recorded["at"])
    if recorded["until"] is None:
        return event

    until = seconds_into_run(recorded["until"])
    event["until"] = until
    if event["kind"] == "backpressure":
        duration = format_duration(until - event["at"])
        event["text"] = f"backpressure for {duration} ({recorded['text']})"
    return event


def _title(run: Run) -> str:
    """Return a title such as "job books: 120 splits in 4.2 s, valid"."""
    noun = run.facts.get("unit", INPUT_NOUNS.get(run.kind, "split"))
    inputs = plural(int(run.facts["inputs"]), noun)
    kind = "run" if run.kind == "chaos" else run.kind  # a chaos run's name already says so
    title = f"{kind} {run.subject}: {inputs} in {format_duration(run.end - run.start)}"

    for remark in (run.verdict, *run.unseen):
        if remark:
            title += f", {remark}"
    if missing_hosts := run.facts["missing"]:
        title += f" (no data from {', '.join(missing_hosts)})"
    return title


def _axis_label(run: Run) -> str:
    start = datetime.fromtimestamp(run.start)
    if run.kind == "history":
        origin = f"the first operation, at {start.isoformat(' ', 'milliseconds')}"
    else:
        origin = start.isoformat(" ", "seconds")
    return f"seconds since {origin} (cluster {run.facts['cluster']})"


@dataclass(frozen=True)
class Mark:
    """The marker style for an instantaneous event."""

    label: str
    colour: str
    matplotlib_symbol: str
    plotly_symbol: str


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
#: The colors of the bands of faults, by trait.
FAULT_COLOURS: dict[str, str] = {
    Trait.SLOWS: ORANGE,
    Trait.FILLS_DISK: ORANGE,
    Trait.STALLS_DISK: ORANGE,
    Trait.FREEZES: YELLOW,
    Trait.SKEWS_CLOCK: YELLOW,
    Trait.CRASHES: BLACK,
    Trait.CUTS_OFF: PINK,
    Trait.KILLS: RED,
    Trait.RESTARTS: RED,
    Trait.CUSTOM: BLUE,
}
#: The colors of the bands of other events, by kind.
BAND_COLOURS = {"redis-away": RED, "witness": RED, "lost": RED}
#: Kinds of events that are not faults, and so do not shade the panels.
UNSHADED_KINDS = ("backpressure", "wait", "witness", "lost")


class Band(NamedTuple):
    """A period in which the panels are shaded, because a fault was active."""

    colour: str
    at: float
    until: float


def mark(event: Event) -> Mark:
    """Return the marker style for an instantaneous event."""
    kind = "kill" if _is_kill(event) else event["kind"]
    return MARKS.get(kind, Mark(kind, GREY, "s", "square"))


def colour(kind: str, traits: Sequence[str] = ()) -> str:
    """Return the color of the shaded band that marks an event. Only a fault has ``traits``."""
    for trait in traits:
        if trait in FAULT_COLOURS:
            return FAULT_COLOURS[trait]
    return BAND_COLOURS.get(kind, GREY)


def colour_of(event: Event) -> str:
    return colour(event["kind"], event.get("traits", ()))


def tint(colour: str) -> str:
    """Return a pale fill for a band. It is opaque, because translucent bands would mix."""
    channels = bytes.fromhex(colour.removeprefix("#"))
    # Each channel keeps a sixth of its distance from white.
    pale_channels = bytes(255 - (255 - channel) // 6 for channel in channels)
    return f"#{pale_channels.hex()}"


def _is_kill(event: Event) -> bool:
    return Trait.KILLS in event.get("traits", ())


def kills(timeline: Timeline) -> list[float]:
    """Return the times at which processes were killed."""
    return [event["at"] for event in timeline.instantaneous_events if _is_kill(event)]


def bands(timeline: Timeline) -> list[Band]:
    """Return a band for each fault, merging overlapping faults of the same kind.

    The bands are in drawing order, with partitions last so that no other fault covers them.
    """
    all_bands = []
    for kind, events in grouped(timeline.events, lambda event: event["kind"]).items():
        if kind not in UNSHADED_KINDS:
            all_bands += _merged_bands(events, colour_of(events[0]))

    partition_colour = FAULT_COLOURS[Trait.CUTS_OFF]
    return sorted(all_bands, key=lambda band: (band.colour == partition_colour, band.at))


def _merged_bands(events: Iterable[Event], colour: str) -> list[Band]:
    """Return a band for each group of overlapping events. They must be in chronological order."""
    merged: list[Band] = []
    for event in events:
        start = event["at"]
        end = event["until"]
        if end is None:  # an instantaneous event
            continue

        overlaps_previous = merged and start <= merged[-1].until
        if overlaps_previous:
            previous = merged.pop()
            merged.append(Band(colour, previous.at, max(previous.until, end)))
        else:
            merged.append(Band(colour, start, end))
    return merged
