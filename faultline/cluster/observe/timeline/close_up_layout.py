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
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from statistics import median
from sys import intern
from textwrap import wrap
from typing import Any, NamedTuple

import msgspec
from rich.cells import cell_len

from faultline.cluster.runs.run_folders import HISTORY, VERDICT, Run
from faultline.history.operation import Operation, by_begin, read
from faultline.history.values import canonical

#: The width of the lanes. Guilty operations that need more room make the picture wider.
WIDTH = 1440
#: The widths of a character, the padding of a label, the space between two events, and a stretch of
#: time or operations that is left out.
CHARACTER, PADDING, STEP, SKIP = 7.3, 14, 6, 76
#: The maximum numbers of guilty operations, lanes and faults to show. A client with a guilty
#: operation always gets a lane.
GUILTY, LANES, FAULTS = 40, 12, 8
#: How many of each client's operations to consider on each side of a guilty one, and in total.
NEIGHBOURS, CANDIDATES = 6, 200
#: A time, and whether something ends at it. Operations that merely touch count as concurrent, so
#: starts sort before ends.
Point = tuple[float, bool]


class _Entry(msgspec.Struct, gc=False):
    """An operation's client and times, and the position of its line in the history file."""

    process: str
    began: float
    ended: float
    offset: int = 0


class Bar(NamedTuple):
    """An operation and the lines of its label."""

    operation: Operation
    lines: Sequence[str]
    is_guilty: bool


class Span(NamedTuple):
    """A fault, or a period in which writes were lost. ``kind`` is the kind of its event."""

    kind: str
    text: str
    began: float
    ended: float


class Omitted(NamedTuple):
    """A number of operations that are left out of a lane, between two points."""

    client: str
    number: int
    left: Point
    right: Point


@dataclass(frozen=True)
class CloseUp:
    reason: str
    #: Each client's rows of bars. A client needs several rows if its operations overlapped.
    lanes: Mapping[str, Sequence[Sequence[Bar]]]
    omitted: Sequence[Omitted]
    spans: Sequence[Span]
    #: The position of each point, in order.
    x: Mapping[Point, float]
    #: The long stretches of time between two points.
    jumps: Sequence[tuple[Point, Point]]
    #: How many clients, faults and guilty operations did not fit.
    hidden: Mapping[str, int]

    @property
    def width(self) -> float:
        return max(self.x.values())


def read_witness(run: Run) -> list[Operation]:
    """Return the operations that prove a history invalid, or [] for any other run."""
    if run.facts["kind"] != "history" or run.verdict != "invalid":
        return []
    witness = run.saved_verdict.get("witness", ())
    return sorted(read("\n".join(map(json.dumps, witness)), VERDICT), key=by_begin)


def read_close_up(
    run: Run, witness: Sequence[Operation], events: Sequence[Mapping[str, Any]]
) -> CloseUp:
    """Lay out a run's ``witness``, with as many of the operations around it as fit."""
    zero, file = run.facts["start"], run.path / HISTORY
    guilty = [_since(zero, one) for one in witness]
    del guilty[GUILTY // 2 : -GUILTY // 2]
    clients = _index(file, zero)
    bars = [_guilty_bar(one, guilty) for one in guilty]
    nearby = _nearby(clients, guilty)
    closest = list(dict.fromkeys([one.process for one in guilty] + [e.process for e in nearby]))
    names = {*closest[:LANES], *(one.process for one in guilty)}
    shown = {name: clients[name] for name in sorted(names, key=lambda name: (len(name), name))}
    spans = _spans(run, events, guilty)
    hidden = {
        "client": len(clients) - len(shown),
        "fault": max(0, len(spans) - FAULTS),
        "guilty operation": len(witness) - len(guilty),
    }
    spans = sorted(spans[:FAULTS], key=by_begin)
    best = _arrange(bars, shown, spans)
    room = max(WIDTH, best.width)
    for entry in [entry for entry in nearby if entry.process in shown][:CANDIDATES]:
        operation = _since(zero, _operation(file, entry))
        bar = Bar(operation, _label(operation, 13), is_guilty=False)
        if (wider := _arrange([*bars, bar], shown, spans)).width <= room:
            best, bars = wider, [*bars, bar]
    x = {point: position * room / best.width for point, position in best.x.items()}
    return replace(best, reason=run.reason, x=x, hidden=hidden)


def _since(zero: float, one: Operation) -> Operation:
    return replace(one, began=one.began - zero, ended=one.ended - zero)


def _index(file: Path, zero: float) -> dict[str, list[_Entry]]:
    """List each client's operations by start time. This is much quicker than parsing them all."""
    clients: dict[str, list[_Entry]] = defaultdict(list)
    decode, offset = msgspec.json.Decoder(_Entry).decode, 0
    with file.open("rb") as lines:
        for line in lines:
            try:
                found: Sequence[_Entry | Operation] = (decode(line),)
            except ValueError:  # such as NaN in a value, or a line that is really malformed
                found = read(line.decode(errors="replace"), str(file))
            for one in found:
                entry = _Entry(intern(one.process), one.began - zero, one.ended - zero, offset)
                clients[one.process].append(entry)
            offset += len(line)
    for entries in clients.values():
        entries.sort(key=by_begin)
    return clients


def _operation(file: Path, entry: _Entry) -> Operation:
    with file.open("rb") as lines:
        lines.seek(entry.offset)
        return read(lines.readline().decode(errors="replace"), str(file))[0]


def _guilty_bar(one: Operation, guilty: Sequence[Operation]) -> Bar:
    lines = _label(one, 28)
    if one.kind == "read_all" and isinstance(one.value, list):  # the label only has its size
        found = {*map(canonical, one.value)}
        adds = (add for add in guilty if (add.kind, add.of) == ("add", one.of))
        missing = [repr(add.value) for add in adds if canonical(add.value) not in found]
        lines += _wrapped(f"without {missing[0]}", 28) if missing else []
    return Bar(one, [*lines, f"{one.began:.3f} to {one.ended:.3f} s"], is_guilty=True)


def _label(one: Operation, width: int) -> list[str]:
    return [*_wrapped(str(one), width), *filter(None, [one.outcome.strip()])]


def _wrapped(text: str, width: int) -> list[str]:
    """Break text into at most two lines. `max_lines` would drop a long value entirely."""
    lines = wrap(text, width, break_on_hyphens=False)
    return lines if len(lines) <= 2 else [lines[0], " ".join(lines[1:])[: width - 1] + "…"]


def _nearby(clients: Mapping[str, Sequence[_Entry]], guilty: Sequence[Operation]) -> list[_Entry]:
    """Return the operations around the guilty ones, starting with each client's closest."""
    ranked: list[tuple[int, float, _Entry]] = []
    for operations in clients.values():
        for anchor in guilty:
            middle = bisect_left(operations, anchor.began, key=by_begin)
            around = operations[max(0, middle - NEIGHBOURS) : middle + NEIGHBOURS]
            distances = [
                (max(one.began - anchor.ended, anchor.began - one.ended), one) for one in around
            ]
            distances.sort(key=lambda pair: pair[0])
            ranked += ((rank, *pair) for rank, pair in enumerate(distances))
    ranked.sort(key=lambda entry: entry[:2])
    taken = {(one.process, one.began, one.ended) for one in guilty}
    unique = {id(one): one for *_, one in ranked}.values()
    return [one for one in unique if (one.process, one.began, one.ended) not in taken]


def _spans(
    run: Run, events: Sequence[Mapping[str, Any]], guilty: Sequence[Operation]
) -> list[Span]:
    """Return the faults and losses during the violation, or else the last fault before it.

    The ones that were active closest to a guilty operation come first.
    """
    zero, end = run.facts["start"], run.facts["end"]
    kinds = {event["at"]: event["kind"] for event in events if "id" in event}
    # The verdict describes a partition once, but the events have an entry for each host.
    evidence = run.saved_verdict.get("evidence")
    spans = [
        Span(kinds.get(one["began"], ""), one["text"], one["began"], one["ended"] or end)
        for one in (evidence["faults"] if evidence else ())
    ]
    spans += (
        Span(one["kind"], f"{one['host']}: {one['text']}", one["at"], one["until"] or one["at"])
        for one in events
        if one["kind"] == "lost" or ("id" in one and not evidence)
    )
    first, last = guilty[0].began, max(one.ended for one in guilty)
    spans = [one._replace(began=one.began - zero, ended=one.ended - zero) for one in spans]
    spans = [one for one in spans if one.began <= last]
    spans.sort(key=lambda one: min(max(one.began - g.ended, g.began - one.ended) for g in guilty))
    during = [one for one in spans if one.ended >= first]
    if all(one.kind == "lost" for one in during):
        during += [one for one in spans if one.ended < first and one.kind != "lost"][:1]
    return during


def ends(one: Operation | Span) -> tuple[Point, Point]:
    return (one.began, False), (one.ended, True)


def _arrange(
    bars: Sequence[Bar], clients: Mapping[str, Sequence[_Entry]], spans: Sequence[Span]
) -> CloseUp:
    """Place every point as far left as the labels allow."""
    shown: list[Operation | Span] = [*(bar.operation for bar in bars), *spans]
    points = sorted({point for one in shown for point in ends(one)})
    lanes = {name: _rows([b for b in bars if b.operation.process == name]) for name in clients}
    omitted = [
        gap
        for name, rows in lanes.items()
        for gap in _omitted(name, clients[name], rows, points[0], points[-1])
    ]
    usual = median(right[0] - left[0] for left, right in pairwise(points))
    long = max(10 * usual, (points[-1][0] - points[0][0]) / 20)
    jumps = [(left, right) for left, right in pairwise(points) if right[0] - left[0] > long]
    needs: dict[Point, list[tuple[Point, float]]] = defaultdict(list)
    for left, right in pairwise(points):
        needs[right].append((left, SKIP if (left, right) in jumps else STEP))
    for gap in omitted:
        needs[gap.right].append((gap.left, SKIP))
    for bar in bars:
        left, right = ends(bar.operation)
        needs[right].append((left, CHARACTER * max(map(cell_len, bar.lines)) + PADDING))
    x = {points[0]: 0.0}
    for point in points[1:]:
        x[point] = max(x[left] + width for left, width in needs[point])
    return CloseUp("", lanes, omitted, spans, x, jumps, {})


def _rows(bars: Sequence[Bar]) -> list[list[Bar]]:
    rows: list[list[Bar]] = [[]]
    for bar in sorted(bars, key=lambda bar: bar.operation.began):
        free = (row for row in rows if not row or row[-1].operation.ended < bar.operation.began)
        if (row := next(free, None)) is None:
            rows.append(row := [])
        row.append(bar)
    return rows


def _omitted(
    client: str,
    operations: Sequence[_Entry],
    rows: Sequence[Sequence[Bar]],
    first: Point,
    last: Point,
) -> Iterator[Omitted]:
    """Count the operations that started in each gap of a lane's first row, and are not shown."""
    edges = [first, *(point for bar in rows[0] for point in ends(bar.operation)), last]
    below = [bar.operation.began for row in rows[1:] for bar in row]
    for left, right in zip(edges[::2], edges[1::2], strict=True):
        number = bisect_left(operations, right[0], key=by_begin)
        number -= bisect_right(operations, left[0], key=by_begin)
        if (number := number - sum(left[0] < began < right[0] for began in below)) > 0:
            yield Omitted(client, number, left, right)
