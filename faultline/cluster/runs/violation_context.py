"""List what happened around a violation: the guilty operations, the faults and the log lines.

The logs rarely fit, so their lines compete for the space. A line ranks higher if:

- It is close to a guilty operation or a fault.
- It mentions a guilty value, an election or an error.
- Few similar lines, or lines from the same log, are shown already.

A message that was also logged before the clients began counts as normal start-up output, even if it
is a warning.
"""

from __future__ import annotations

import math
import re
from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from faultline.cluster.faults.past_faults import describe_losses
from faultline.cluster.runs.host_logs import EXITS
from faultline.cluster.runs.log_lines import Line, continued, display_text, escaped, row, split_time
from faultline.cluster.runs.run_folders import Run, RunFolders
from faultline.history.availability import AVAILABILITY
from faultline.history.evidence import During, Evidence
from faultline.history.operation import OK, Operation, by_begin, grouped, shortened
from faultline.history.verdict import INVALID
from faultline_common.wording import plural

#: The most rows in the list around a violation, and in the list of the last lines.
ROWS, LAST_ROWS = 55, 20
#: The most guilty operations, faults and notes in a list.
OPERATIONS, FAULTS, NOTES = 10, 8, 3
#: How far the list reaches before the first guilty operation, and after the last.
BEFORE_SECONDS, AFTER_SECONDS = 5.0, 0.25
#: An operation that takes longer than this gets a second row for its end.
LONG_SECONDS = 0.5
#: A message that a log repeats more often than this is routine, and only samples of it are shown.
REPEATS = 6
#: How many start-up messages each log may show.
START_UP_MESSAGES = 2
#: Lines are cut after this many characters.
WIDTH = 240
#: A log of this size may have lost its beginning, because only the end of a log is saved.
LARGE_BYTES = 1 << 20
#: A log with no time this close to the list probably has a wrong clock or time zone.
FAR_SECONDS = 1500
GUILTY, FAULT = ">>>", "!"
ELECTION = re.compile(
    r"leader|(?<!s)elect|vot(e|ing)|candidate|follower|primary|master|promot|fail.?over"
    r"|step\w* down",
    re.IGNORECASE,
)
TROUBLE = re.compile(r"error|warn|fail|exception|cannot|\b(err|wrn)\b", re.IGNORECASE)
DAMAGE = re.compile(r"checksum|corrupt|discard|fatal|panic|truncat|roll.*back", re.IGNORECASE)
_WORD = re.compile(r"[\w-]+")
#: A word that contains a digit, which usually varies between repeats of a message.
_VARIABLE = re.compile(r"\b\w*\d\w*")


class Row(NamedTuple):
    at: float
    source: str
    text: str
    mark: str = ""


@dataclass
class Window:
    """The period that a list covers.

    ``points`` are the times that matter most, in order, and ``values`` are the guilty values. With
    no points, the latest lines matter most. Times are shown in seconds since ``zero``.
    """

    zero: float
    start: float
    end: float
    points: Sequence[float] = ()
    values: frozenset[str] = frozenset()
    notes: list[str] = field(default_factory=list)

    def distance(self, at: float) -> float:
        place = bisect(self.points, at)
        return min(abs(at - point) for point in self.points[max(0, place - 1) : place + 1])


def moment(run: Run) -> list[str]:
    """Return the list for a saved run, or [] unless its history is invalid.

    Every *.log file in the run's directory is merged in. Raises RunError if one cannot be read.
    """
    with RunFolders(run.path).as_owner():
        verdict = run.saved_verdict if run.verdict == INVALID else {}
        if not (witness := [Operation(**one) for one in verdict.get("witness", ())]):
            return []
        faults = Evidence.of_json(verdict["evidence"]).faults if "evidence" in verdict else ()
        zero, origin = run.facts["start"], "the first operation"
        if run.facts["kind"] == "chaos":  # its history does not use Unix times, as the logs do
            origin = "the start of the run"
            witness = [replace(o, began=zero + o.began, ended=zero + o.ended) for o in witness]
            faults = [f._replace(began=zero + f.began, ended=zero + (f.ended or 0)) for f in faults]
        # The operations around an outage belong together, whatever their keys.
        is_outage = AVAILABILITY in verdict or (witness[-1].error and len(witness) <= OPERATIONS)
        guilty = witness if is_outage else _first_violation(witness)
        start, end = guilty[0].began - BEFORE_SECONDS, max(one.ended for one in guilty)
        faults = [one for one in faults if one.began <= end and (one.ended or end) >= start]
        nearest = sorted(faults, key=lambda fault: _gap(fault, guilty))[:FAULTS]
        rows = [*_fault_rows(nearest, zero, end + AFTER_SECONDS), *_guilty_rows(guilty, zero)]
        rows += [one for one in losses(run) if start <= one.at <= end][:FAULTS]
        points = sorted({*(one.at for one in rows), *(one.ended for one in guilty)})
        window = Window(zero, min(start, points[0]), end + AFTER_SECONDS, points, _values(guilty))
        lines, omitted = _log_rows(run.path.glob("*.log"), window, ROWS - len(rows))
    counts = {
        "log line": omitted,
        "fault": len(faults) - len(nearest),
        "other guilty operation": len(witness) - len(guilty),
    }
    left_out = ", ".join(plural(number, unit) for unit, number in counts.items() if number)
    return [
        f"Around the violation, in seconds since {origin} ({GUILTY} marks the guilty operations):",
        *_formatted([*rows, *lines], window),
        *([f"Left out: {left_out}."] if left_out else []),
        f"The full history and logs are in {run.path.absolute()}",
    ]


def losses(run: Run) -> list[Row]:
    """Return a row for each host on which a power cut discarded data."""
    return [
        Row(fault["began"], "fault", f"{fault['host']} {describe_losses(fault['lost'])}", FAULT)
        for fault in run.facts.get("given", {}).get("faults", ())
        if fault.get("lost", {}).get("files")
    ]


def last_lines(logs: Iterable[Path], zero: float, faults: Sequence[Row] = ()) -> list[str]:
    """Return a short merged list of the most recent lines, for a failure without a violation."""
    window = Window(zero, -math.inf, math.inf)
    rows, omitted = _log_rows(logs, window, LAST_ROWS)
    left_out = [f"Left out: {plural(omitted, 'log line')}."] if omitted else []
    return [*_formatted([*faults[-FAULTS:], *rows], window), *left_out]


def _first_violation(witness: Sequence[Operation]) -> list[Operation]:
    """Return the guilty operations of the key that went wrong first, sorted by start time."""
    keys = grouped(sorted(witness, key=by_begin), attrgetter("of"))
    guilty = min(keys.values(), key=lambda own: own[-1].began)
    del guilty[OPERATIONS // 2 : -OPERATIONS // 2]
    return guilty


def _values(guilty: Sequence[Operation]) -> frozenset[str]:
    """Return the values of the guilty operations that are long enough to search the logs for."""
    values = (
        value for one in guilty for value in (one.value if one.kind == "swap" else [one.value])
    )
    return frozenset(str(one) for one in values if isinstance(one, str | int) and len(str(one)) > 2)


def _gap(fault: During, guilty: Sequence[Operation]) -> float:
    """Return the seconds between a fault and the nearest guilty operation, or 0 if they overlap."""
    ended = fault.ended or math.inf
    return min(max(0, one.began - ended, fault.began - one.ended) for one in guilty)


def _guilty_rows(guilty: Sequence[Operation], zero: float) -> Iterator[Row]:
    for one in guilty:
        source = f"client {one.process}"
        outcome = "succeeded" if one.result == OK else "refused" if one.was_refused else "failed"
        end = f"{outcome} at {one.ended - zero:.3f} s{one.error and f': {one.error}'}"
        yield Row(one.began, source, f"{one} ({end})", GUILTY)
        if one.ended - one.began > LONG_SECONDS:
            yield Row(one.ended, source, f"{outcome}: {one}", GUILTY)


def _fault_rows(faults: Sequence[During], zero: float, end: float) -> Iterator[Row]:
    for text, began, ended, _ in faults:
        if ended == began:
            yield Row(began, "fault", text, FAULT)
            continue
        until = "still active" if ended is None else f"until {ended - zero:.3f} s"
        yield Row(began, "fault", f"{text} ({until})", FAULT)
        if ended and ended <= end:
            yield Row(ended, "fault ends", text, FAULT)


def _log_rows(logs: Iterable[Path], window: Window, room: int) -> tuple[list[Row], int]:
    """Choose up to ``room`` log lines. Also return how many lines in the window were left out."""
    messages = {path: _messages(_read(path, window), window) for path in sorted(logs)}
    offers = []
    for path, own in messages.items():
        start_up = [number for number, repeats in enumerate(own) if repeats[0].is_start_up]
        hidden = set(start_up[:-START_UP_MESSAGES] if window.points else ())
        costs = sorted(
            (cost, number, place)
            for number, repeats in enumerate(own)
            if number not in hidden
            for cost, place in _costs(repeats, window)
        )
        urgency = 0.01 if path.name == EXITS else 1
        # Each line costs a log more than the one before, so that no log crowds out the others.
        offers += [
            (cost * rank**2 * urgency, path, number, place)
            for rank, (cost, number, place) in enumerate(costs, 1)
        ]
    chosen = defaultdict(list)
    for _, path, number, place in sorted(offers)[:room]:
        chosen[path, number].append(place)
    rows = [
        numbered
        for (path, number), places in chosen.items()
        for numbered in _collapsed(path, messages[path][number], sorted(places))
    ]
    total = sum(len(repeats) for own in messages.values() for repeats in own)
    return [one for _, one in sorted(rows)], total - len(rows)


class Entry(NamedTuple):
    """A log line, with its line number to keep the order of lines that have the same time."""

    at: float
    number: int
    text: str
    is_start_up: bool


def _read(path: Path, window: Window) -> Iterator[Entry]:
    """Yield a log's lines within the window. Add a note to the window if the log is unusable."""
    opening, earliest, latest = "", math.inf, -math.inf
    start_up: set[str] = set()
    with path.open(encoding="utf-8-sig", errors="replace", newline="\n") as log:
        lines = continued(split_time(text[: 2 * WIDTH].rstrip()) for text in log)
        for number, (at, text) in enumerate(lines):
            opening = opening or text
            if at:
                earliest, latest = min(earliest, at), max(latest, at)
                if at < window.zero and path.name != EXITS and not _is_key(text, window):
                    start_up.add(_VARIABLE.sub("0", text))
                if text and window.start <= at <= window.end:
                    is_known = bool(start_up) and _VARIABLE.sub("0", text) in start_up
                    yield Entry(at, number, text, is_known and not _is_key(text, window))
    if earliest == math.inf:
        if opening:
            window.notes.append(f"{path.name} has no usable times. It begins: {opening}")
    elif earliest > window.end + FAR_SECONDS or latest < window.start - FAR_SECONDS:
        window.notes.append(f"{path.name} has no lines near this time. Check its time zone.")
    elif earliest > max(window.start, window.zero + 1) and path.stat().st_size > LARGE_BYTES:
        window.notes.append(f"{path.name} only goes back to {earliest - window.zero:.3f} s.")


def _messages(entries: Iterable[Entry], window: Window) -> list[list[Entry]]:
    """Group the lines that differ only in their numbers, unless those are guilty values."""
    groups: dict[object, list[Entry]] = defaultdict(list)
    for text, same in groupby(entries, attrgetter("text")):
        values = window.values.intersection(_WORD.findall(text))
        groups[_VARIABLE.sub("0", text), values] += same
    return list(groups.values())


def _costs(repeats: Sequence[Entry], window: Window) -> Iterator[tuple[float, int]]:
    """Yield the cost and index of each line of a message that is worth showing. Cheap lines win."""
    text = repeats[0].text
    is_key = _is_key(text, window)
    weight = 0.1 if DAMAGE.search(text) else 1 if is_key else 3 if TROUBLE.search(text) else 20
    weight = 80 if repeats[0].is_start_up else weight
    if not window.points:
        yield weight * (1 + 1 / (1 + repeats[-1].number)), len(repeats) - 1
        return
    distances = [window.distance(one.at) for one in repeats]
    places = sorted(range(len(repeats)), key=distances.__getitem__)
    # A long window can have many elections.
    limit = max(REPEATS, (window.end - window.start) / 2) if is_key else REPEATS
    if len(repeats) > limit:  # show when it began, and the latest of the nearest lines
        near = [place for place in places if distances[place] <= distances[places[0]] + 0.01]
        places, weight = sorted({0, max(near)}), 4 * weight
    else:
        places = [p for p in places if not p or not _is_echo(repeats[p - 1], repeats[p])]
        places = places if is_key else places[:1]
    for rank, place in enumerate(places, 1):
        start_up = 4 if repeats[place].at < window.zero else 1
        yield (distances[place] + 0.5) * weight * rank * start_up, place


def _is_key(text: str, window: Window) -> bool:
    is_guilty = window.values.intersection(_WORD.findall(text))
    return bool(is_guilty or ELECTION.search(text) or DAMAGE.search(text))


def _is_echo(before: Entry, entry: Entry) -> bool:
    return before.text == entry.text and entry.at - before.at < BEFORE_SECONDS


def _collapsed(
    path: Path, repeats: Sequence[Entry], places: Sequence[int]
) -> Iterator[tuple[int, Row]]:
    """Yield the line number and row of each chosen line, with a count of those it stands for."""
    counts = Counter(max(0, bisect(places, place) - 1) for place in range(len(repeats)))
    for index, place in enumerate(places):
        at, number, text, _ = repeats[place]
        text = shortened(display_text(Line(at, text)), WIDTH)
        similar = f"  [+{counts[index] - 1:,} similar]" if counts[index] > 1 else ""
        yield number, Row(at, path.stem, text + similar, FAULT if path.name == EXITS else "")


def _formatted(rows: Sequence[Row], window: Window) -> list[str]:
    """Format rows in order of time, followed by the window's notes."""
    width = max((len(one.source) for one in rows), default=0)
    texts = [
        row(f"{mark:3} {at - window.zero:8.3f} s", source, width, text)
        for at, source, text, mark in sorted(rows, key=attrgetter("at"))
    ]
    texts += (f"note: {shortened(note, WIDTH)}" for note in window.notes[:NOTES])
    if more := window.notes[NOTES:]:
        texts.append(f"note: {plural(len(more), 'more log')} could not be shown in full.")
    return [*map(escaped, texts)]
