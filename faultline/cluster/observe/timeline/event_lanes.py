"""Lay out the top panel of a timeline, which shows each host's events in horizontal lanes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from faultline.cluster.observe.timeline.timeline_chart import Timeline
from faultline.cluster.runs.events import Event, end_of

#: Backpressure is drawn as a thin line under its label, so that it does not look like a fault. This
#: is the line's distance from the middle of its lane, in lanes.
UNDERLINE_OFFSET = 0.33


@dataclass(frozen=True)
class EventBar:
    """A labeled bar for an event with a duration, in a lane where it overlaps no other bar."""

    event: Event
    text: str
    lane: int
    #: The position of the text: the start of the bar, or its end if the text does not fit inside.
    text_at: float
    #: True if the text goes to the left of ``text_at`` because there is no room on the right.
    is_text_before: bool

    @property
    def at(self) -> float:
        return self.event["at"]

    @property
    def until(self) -> float:
        return end_of(self.event)


@dataclass(frozen=True)
class Lanes:
    """The layout of the events. Lanes are numbered from the top, starting at 0.

    Each host has one lane for instantaneous events, followed by lanes for events with a duration,
    and one for backpressure if there was any.
    """

    first_by_host: dict[str, int]
    bars: list[EventBar]
    count: int

    @property
    def dividers(self) -> list[float]:
        """The vertical positions of the lines between one host's lanes and the next host's."""
        first_lanes = list(self.first_by_host.values())
        return [lane - 0.5 for lane in first_lanes[1:]]


class _Placement(NamedTuple):
    """Where a bar's text goes, and the part of the time axis that the bar and its text take up."""

    text_at: float
    is_text_before: bool
    left: float
    right: float


def lay_out_events(timeline: Timeline, character_width: float) -> Lanes:
    """Assign a lane to each of a timeline's events.

    ``character_width`` is the width of one character of a label, as a fraction of the time axis.
    """
    character_seconds = character_width * timeline.length
    lasting_events = [event for event in timeline.events if event["until"] is not None]

    first_by_host = {}
    bars: list[EventBar] = []
    next_lane = 0
    for host in timeline.hosts:
        first_by_host[host] = next_lane
        next_lane += 1  # the first lane is for instantaneous events

        events = [event for event in lasting_events if event["host"] == host]
        host_bars = _bars_of_host(events, next_lane, character_seconds, timeline.length)
        bars += host_bars

        used_lanes = {bar.lane for bar in host_bars}
        next_lane += len(used_lanes)

    return Lanes(first_by_host, bars, count=next_lane)


def _bars_of_host(
    events: Sequence[Event], first_lane: int, character_seconds: float, axis_seconds: float
) -> list[EventBar]:
    """Return the bars for one host's events. Backpressure has a lane to itself, below the rest."""
    backpressure = [event for event in events if event["kind"] == "backpressure"]
    other_events = [event for event in events if event["kind"] != "backpressure"]

    bars = list(_pack_bars(other_events, first_lane, character_seconds, axis_seconds))
    used_lanes = {bar.lane for bar in bars}
    backpressure_lane = first_lane + len(used_lanes)
    for event in backpressure:
        bars.append(_backpressure_bar(event, backpressure_lane, character_seconds))
    return bars


def _pack_bars(
    events: Sequence[Event], first_lane: int, character_seconds: float, axis_seconds: float
) -> Iterator[EventBar]:
    """Yield a bar for each event, in the first lane that has room for both the bar and its text."""
    occupied_until: dict[int, float] = {}
    for event in events:
        text_seconds = character_seconds * (len(event["text"]) + 2)  # with a space on each side
        placement = _place_text(event, text_seconds, axis_seconds)

        lane = first_lane
        while lane in occupied_until and occupied_until[lane] > placement.left:
            lane += 1

        occupied_until[lane] = placement.right
        yield EventBar(event, event["text"], lane, placement.text_at, placement.is_text_before)


def _place_text(event: Event, text_seconds: float, axis_seconds: float) -> _Placement:
    """Put an event's text inside its bar if it fits there, and otherwise after the bar.

    Text that would run past the end of the time axis goes before the bar instead.
    """
    start = event["at"]
    end = end_of(event)
    fits_inside = start + text_seconds <= end
    text_at = start if fits_inside else end
    text_end = text_at + text_seconds

    if text_end > axis_seconds:
        text_start = start - text_seconds
        return _Placement(
            text_at=start, is_text_before=True, left=text_start, right=max(start, end)
        )
    return _Placement(text_at=text_at, is_text_before=False, left=start, right=max(end, text_end))


def _backpressure_bar(event: Event, lane: int, character_seconds: float) -> EventBar:
    """Return a bar whose text is shortened to fit, since backpressure often comes in bursts."""
    room_in_characters = (end_of(event) - event["at"]) / character_seconds
    if len(event["text"]) < room_in_characters:
        text = event["text"]
    elif len("backpressure") < room_in_characters:
        text = "backpressure"
    else:
        text = ""
    return EventBar(event, text, lane, text_at=event["at"], is_text_before=False)
