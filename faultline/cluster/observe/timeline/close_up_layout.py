"""Choose and lay out the operations around a violation, with a lane for each client.

A stale read may take a millisecond and come seconds after the write that it missed, so no linear
axis can show both. As in Porcupine (https://github.com/anishathalye/porcupine), the axis preserves
only the order of events: every bar is as wide as its label, and two bars overlap only if their
operations did. Positions are in pixels, and times are in seconds since the first operation.
"""

from __future__ import annotations

import json
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from itertools import pairwise
from pathlib import Path
from statistics import median
from sys import intern
from textwrap import wrap
from typing import NamedTuple

import msgspec
from rich.cells import cell_len

from faultline.cluster.runs.events import Event, end_of, is_fault
from faultline.cluster.runs.run_folders import HISTORY, VERDICT, Run
from faultline.cluster.runs.violation_context import first_and_last, shifted
from faultline.history.operation import Operation, by_begin, read
from faultline.history.values import canonical

#: The width of the lanes. Guilty operations that need more room make the picture wider.
WIDTH = 1440
CHARACTER_WIDTH = 7.3
LABEL_PADDING = 14
#: The smallest distance between two points on the time axis.
STEP_WIDTH = 6
#: The width of a stretch of time or operations that is left out.
SKIP_WIDTH = 76
#: The number of characters per line in the label of a guilty operation, and of any other.
GUILTY_LABEL_LENGTH = 28
OTHER_LABEL_LENGTH = 13

MAX_GUILTY_OPERATIONS = 40
#: A client with a guilty operation always gets a lane, even beyond this limit.
MAX_LANES = 12
MAX_FAULTS = 8
#: How many of each client's operations to consider on each side of a guilty one, and in total.
MAX_NEIGHBOURS = 6
MAX_CANDIDATES = 200

#: An interval between two points is marked as a jump in time if it is this many times as long as
#: the median interval, and also takes up more than 1 / MAX_JUMPS of the whole close-up.
JUMP_FACTOR = 10
MAX_JUMPS = 20


class Point(NamedTuple):
    """The start or end of a bar.

    Operations that merely touch count as concurrent, so starts sort before ends.
    """

    time: float
    is_end: bool


class Bar(NamedTuple):
    """An operation and the lines of its label."""

    operation: Operation
    lines: Sequence[str]
    is_guilty: bool


class Span(NamedTuple):
    """A fault, or a period in which writes were lost. ``kind`` and ``traits`` are its event's."""

    kind: str
    text: str
    began: float
    ended: float
    traits: Sequence[str] = ()

    @property
    def is_loss(self) -> bool:
        return self.kind == "lost"


class Omitted(NamedTuple):
    """A number of operations that are left out of a lane, between two points."""

    client: str
    number: int
    left: Point
    right: Point


#: A client's rows of bars. A client needs several rows if its operations overlapped.
Lane = Sequence[Sequence[Bar]]


@dataclass(frozen=True)
class Layout:
    """An arrangement of bars and spans along the time axis."""

    lanes: Mapping[str, Lane]
    omitted: Sequence[Omitted]
    spans: Sequence[Span]
    #: The position of each point, in order.
    x: Mapping[Point, float]
    #: The long stretches of time between two points.
    jumps: Sequence[tuple[Point, Point]]

    @property
    def width(self) -> float:
        return max(self.x.values())

    @property
    def bars(self) -> list[Bar]:
        """All bars, from the top row to the bottom row and from left to right."""
        return [bar for lane in self.lanes.values() for row in lane for bar in row]


@dataclass(frozen=True)
class CloseUp(Layout):
    """The final layout of a violation."""

    #: The reason for the verdict.
    reason: str
    #: How many did not fit, for each of "client", "fault" and "guilty operation".
    hidden: Mapping[str, int]


class _IndexEntry(msgspec.Struct, gc=False):
    """An operation's client and times, and the position of its line in the history file."""

    process: str
    began: float
    ended: float
    offset: int = 0


_decode_index_entry = msgspec.json.Decoder(_IndexEntry).decode
#: Each client's operations, sorted by start time.
_Index = Mapping[str, Sequence[_IndexEntry]]


class _Neighbour(NamedTuple):
    """An operation near a guilty one. ``rank`` is 0 for its client's closest operation."""

    rank: int
    distance: float
    entry: _IndexEntry


def start_point(interval: Operation | Span) -> Point:
    return Point(interval.began, is_end=False)


def end_point(interval: Operation | Span) -> Point:
    return Point(interval.ended, is_end=True)


def read_witness(run: Run) -> list[Operation]:
    """Return the operations that prove a history invalid, or [] for any other run."""
    if run.kind != "history" or run.verdict != "invalid":
        return []

    lines = [json.dumps(fields) for fields in run.saved_verdict["witness"]]
    return sorted(read("\n".join(lines), VERDICT), key=by_begin)


def read_close_up(run: Run, witness: Sequence[Operation], events: Sequence[Event]) -> CloseUp:
    """Lay out a run's ``witness``, with as many of the operations around it as fit."""
    shown_witness = first_and_last(witness, MAX_GUILTY_OPERATIONS)
    guilty = [shifted(operation, -run.start) for operation in shown_witness]

    index = _index_history(run)
    neighbours = _neighbours(index, guilty)
    shown_clients = _clients_to_show(guilty, neighbours)
    shown_index = {client: index.get(client, []) for client in shown_clients}
    candidates = [entry for entry in neighbours if entry.process in shown_index]

    spans = _relevant_spans(run, events, guilty)
    layout = _fill_layout(
        required_bars=[_guilty_bar(operation, guilty) for operation in guilty],
        optional_bars=[_read_bar(run, entry) for entry in candidates[:MAX_CANDIDATES]],
        index=shown_index,
        spans=sorted(spans[:MAX_FAULTS], key=by_begin),
    )

    hidden = {
        "client": len(index.keys() - shown_clients),
        "fault": len(spans[MAX_FAULTS:]),
        "guilty operation": len(witness) - len(guilty),
    }
    return CloseUp(**vars(layout), reason=run.reason, hidden=hidden)


def _index_history(run: Run) -> _Index:
    """List each client's operations by start time. This is much quicker than parsing them all."""
    path = run.path / HISTORY
    run_start = run.start
    index: dict[str, list[_IndexEntry]] = defaultdict(list)
    offset = 0
    with path.open("rb") as file:
        for line in file:
            if operation := _skim_line(line, path):
                client = intern(operation.process)
                began = operation.began - run_start
                ended = operation.ended - run_start
                index[client].append(_IndexEntry(client, began, ended, offset))
            offset += len(line)

    for entries in index.values():
        entries.sort(key=by_begin)
    return dict(index)


def _skim_line(line: bytes, path: Path) -> _IndexEntry | Operation | None:
    """Decode at least the client and times in a line of a history. Return None if it is blank."""
    try:
        return _decode_index_entry(line)
    except ValueError:  # such as NaN in a value, or a line that is really malformed
        operations = read(line.decode(errors="replace"), str(path))
        return operations[0] if operations else None


def _neighbours(index: _Index, guilty: Sequence[Operation]) -> list[_IndexEntry]:
    """Return the other operations around the guilty ones, in the order in which to add them.

    Every client's closest operation comes first, then every client's second closest, and so on.
    """
    neighbours: list[_Neighbour] = []
    for entries in index.values():
        for operation in guilty:
            neighbours += _neighbours_of(operation, entries)
    neighbours.sort(key=lambda neighbour: (neighbour.rank, neighbour.distance))

    nearby = _without_repeats(neighbour.entry for neighbour in neighbours)
    guilty_identities = {_identity(operation) for operation in guilty}
    return [entry for entry in nearby if _identity(entry) not in guilty_identities]


def _without_repeats(entries: Iterable[_IndexEntry]) -> Iterator[_IndexEntry]:
    """Yield each entry only the first time, since it can be close to several guilty operations."""
    seen_offsets = set()
    for entry in entries:
        if entry.offset not in seen_offsets:
            seen_offsets.add(entry.offset)
            yield entry


def _identity(operation: Operation | _IndexEntry) -> tuple[str, float, float]:
    """Return the fields that an operation has in common with its entry in the index."""
    return operation.process, operation.began, operation.ended


def _neighbours_of(operation: Operation, entries: Sequence[_IndexEntry]) -> Iterator[_Neighbour]:
    """Yield the entries of one client that are closest to an operation."""
    middle = bisect_left(entries, operation.began, key=by_begin)
    around = entries[max(0, middle - MAX_NEIGHBOURS) : middle + MAX_NEIGHBOURS]
    for rank, entry in enumerate(sorted(around, key=partial(_distance, operation))):
        yield _Neighbour(rank, _distance(operation, entry), entry)


def _distance(operation: Operation, other: _IndexEntry | Span) -> float:
    """Return the seconds between two intervals. The result is negative if they overlap."""
    return max(other.began - operation.ended, operation.began - other.ended)


def _clients_to_show(guilty: Sequence[Operation], neighbours: Sequence[_IndexEntry]) -> list[str]:
    """Return the guilty clients and their closest neighbors, in the order of their lanes."""
    guilty_clients = [operation.process for operation in guilty]
    nearby_clients = [entry.process for entry in neighbours]
    closest_first = list(dict.fromkeys(guilty_clients + nearby_clients))

    clients = {*guilty_clients, *closest_first[:MAX_LANES]}
    return sorted(clients, key=lambda name: (len(name), name))  # so that c2 comes before c10


def _read_bar(run: Run, entry: _IndexEntry) -> Bar:
    """Read an operation from a run's history, and return its bar."""
    path = run.path / HISTORY
    with path.open("rb") as file:
        file.seek(entry.offset)
        line = file.readline().decode(errors="replace")

    (recorded,) = read(line, str(path))
    operation = shifted(recorded, -run.start)
    return Bar(operation, _label_lines(operation, OTHER_LABEL_LENGTH), is_guilty=False)


def _guilty_bar(operation: Operation, guilty: Sequence[Operation]) -> Bar:
    lines = _label_lines(operation, GUILTY_LABEL_LENGTH)
    # The label of a set only gives its size, so name an element that it should have had.
    if missing := _missing_elements(operation, guilty):
        lines += _wrap_to_two_lines(f"without {missing[0]!r}", GUILTY_LABEL_LENGTH)
    lines.append(f"{operation.began:.3f} to {operation.ended:.3f} s")
    return Bar(operation, lines, is_guilty=True)


def _missing_elements(operation: Operation, guilty: Sequence[Operation]) -> list[object]:
    """If an operation read a set, return the elements that were added to it but not returned."""
    if operation.kind != "read_all" or not isinstance(operation.value, list):
        return []

    returned = {canonical(element) for element in operation.value}
    added = [other.value for other in guilty if other.kind == "add" and other.of == operation.of]
    return [element for element in added if canonical(element) not in returned]


def _label_lines(operation: Operation, line_length: int) -> list[str]:
    lines = _wrap_to_two_lines(str(operation), line_length)
    if outcome := operation.outcome.strip():
        lines.append(outcome)
    return lines


def _wrap_to_two_lines(text: str, line_length: int) -> list[str]:
    """Break text into at most two lines. `max_lines` would drop a long value entirely."""
    lines = wrap(text, line_length, break_on_hyphens=False)
    if len(lines) <= 2:
        return lines
    rest = " ".join(lines[1:])
    return [lines[0], rest[: line_length - 1] + "…"]


def _relevant_spans(run: Run, events: Sequence[Event], guilty: Sequence[Operation]) -> list[Span]:
    """Return the faults and losses during the violation, closest to a guilty operation first.

    If no fault was active during the violation, the closest earlier fault is added at the end.
    """

    def distance_to_violation(span: Span) -> float:
        return min(_distance(operation, span) for operation in guilty)

    violation_start = guilty[0].began
    violation_end = max(operation.ended for operation in guilty)
    spans = [span for span in _all_spans(run, events) if span.began <= violation_end]
    spans.sort(key=distance_to_violation)

    during = [span for span in spans if span.ended >= violation_start]
    was_fault_active = any(not span.is_loss for span in during)
    if was_fault_active:
        return during

    earlier_faults = [span for span in spans if span.ended < violation_start and not span.is_loss]
    return during + earlier_faults[:1]


def _all_spans(run: Run, events: Sequence[Event]) -> list[Span]:
    """Return a span for each of a run's faults and periods of lost writes.

    The faults come from the verdict's evidence, because that describes a partition once, whereas
    the events have an entry for each host.
    """
    # Only the events say what kind of fault it was, so match the two by their start times.
    spans_by_start = {
        event["at"]: _span_of_event(run, event) for event in events if is_fault(event)
    }
    faults = []
    for fault in run.saved_verdict["evidence"]["faults"]:
        ended = fault["ended"] or run.end
        span = Span("", fault["text"], fault["began"] - run.start, ended - run.start)
        if matching_span := spans_by_start.get(fault["began"]):
            span = span._replace(kind=matching_span.kind, traits=matching_span.traits)
        faults.append(span)

    losses = [_span_of_event(run, event) for event in events if event["kind"] == "lost"]
    return faults + losses


def _span_of_event(run: Run, event: Event) -> Span:
    text = f"{event['host']}: {event['text']}"
    began = event["at"] - run.start
    ended = end_of(event) - run.start
    return Span(event["kind"], text, began, ended, event.get("traits", ()))


def _fill_layout(
    required_bars: Sequence[Bar], optional_bars: Iterable[Bar], index: _Index, spans: Sequence[Span]
) -> Layout:
    """Arrange the required bars and each optional bar that fits, and stretch them to full width."""
    bars = list(required_bars)
    layout = _arrange(bars, index, spans)
    full_width = max(WIDTH, layout.width)

    for bar in optional_bars:
        extended_layout = _arrange([*bars, bar], index, spans)
        if extended_layout.width <= full_width:
            bars.append(bar)
            layout = extended_layout

    stretched = {point: x * full_width / layout.width for point, x in layout.x.items()}
    return replace(layout, x=stretched)


def _arrange(bars: Sequence[Bar], index: _Index, spans: Sequence[Span]) -> Layout:
    """Put the bars into a lane for each client in ``index``, as compactly as their labels allow."""
    intervals: list[Operation | Span] = [*(bar.operation for bar in bars), *spans]
    points = sorted({*map(start_point, intervals), *map(end_point, intervals)})

    lanes = {}
    omitted: list[Omitted] = []
    for client, entries in index.items():
        lane = _stack_into_rows([bar for bar in bars if bar.operation.process == client])
        lanes[client] = lane
        omitted += _omitted_from_lane(client, entries, lane, first=points[0], last=points[-1])

    jumps = _jumps(points)
    return Layout(lanes, omitted, spans, _positions(points, jumps, omitted, bars), jumps)


def _stack_into_rows(bars: Sequence[Bar]) -> Lane:
    """Put each bar into the first row in which it does not overlap another."""
    if not bars:
        return [[]]  # A lane always has a top row.

    rows: list[list[Bar]] = []
    for bar in sorted(bars, key=lambda bar: bar.operation.began):
        free_rows = [row for row in rows if row[-1].operation.ended < bar.operation.began]
        if free_rows:
            free_rows[0].append(bar)
        else:
            rows.append([bar])
    return rows


def _omitted_from_lane(
    client: str, entries: Sequence[_IndexEntry], lane: Lane, first: Point, last: Point
) -> Iterator[Omitted]:
    """Yield each gap in a lane's top row in which operations started that are not shown.

    ``entries`` are all of the client's operations. The time axis runs from ``first`` to ``last``.
    """
    top_row, *lower_rows = lane
    gap_starts = [first, *(end_point(bar.operation) for bar in top_row)]
    gap_ends = [*(start_point(bar.operation) for bar in top_row), last]
    lower_start_times = [bar.operation.began for row in lower_rows for bar in row]

    for left, right in zip(gap_starts, gap_ends, strict=True):
        started_in_gap = _count_started_between(entries, left.time, right.time)
        shown_below = sum(left.time < began < right.time for began in lower_start_times)
        if started_in_gap > shown_below:
            yield Omitted(client, started_in_gap - shown_below, left, right)


def _count_started_between(entries: Sequence[_IndexEntry], start: float, end: float) -> int:
    """Count the entries that began strictly between two times. They must be sorted by start."""
    first_inside = bisect_right(entries, start, key=by_begin)
    first_after = bisect_left(entries, end, key=by_begin)
    return max(0, first_after - first_inside)


def _jumps(points: Sequence[Point]) -> list[tuple[Point, Point]]:
    """Return the pairs of consecutive points that are unusually far apart in time."""
    median_seconds = median(right.time - left.time for left, right in pairwise(points))
    total_seconds = points[-1].time - points[0].time
    threshold = max(JUMP_FACTOR * median_seconds, total_seconds / MAX_JUMPS)
    return [(left, right) for left, right in pairwise(points) if right.time - left.time > threshold]


@lru_cache(maxsize=1024)
def _columns(line: str) -> int:
    """Return the width of a label in characters, with room for any escapes in the PNG image."""
    if line.isascii():
        return len(line)

    from faultline.cluster.observe.timeline.glyphs import drawable  # noqa: PLC0415 - slow to import

    return cell_len(drawable(line))


def _positions(
    points: Sequence[Point],
    jumps: Sequence[tuple[Point, Point]],
    omitted: Iterable[Omitted],
    bars: Iterable[Bar],
) -> dict[Point, float]:
    """Place each point as far left as possible, leaving room for every label, jump and gap."""
    # For each point, the earlier points that it must keep a distance from, and those distances.
    min_distances: dict[Point, list[tuple[Point, float]]] = defaultdict(list)
    for left, right in pairwise(points):
        width = SKIP_WIDTH if (left, right) in jumps else STEP_WIDTH
        min_distances[right].append((left, width))
    for gap in omitted:
        min_distances[gap.right].append((gap.left, SKIP_WIDTH))
    for bar in bars:
        label_width = CHARACTER_WIDTH * max(map(_columns, bar.lines)) + LABEL_PADDING
        min_distances[end_point(bar.operation)].append((start_point(bar.operation), label_width))

    x = {points[0]: 0.0}
    for point in points[1:]:
        x[point] = max(x[earlier] + distance for earlier, distance in min_distances[point])
    return x
