"""Count a history's operations by client and by fault, and format the counts as a table."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from faultline.history.circumstances import Circumstances, Fault
from faultline.history.operation import OK, Operation, by_begin, grouped, shortened

#: How many clients and faults the table lists before it summarizes the rest.
ROWS = 6
#: The table's columns. An error can be a timeout, or a reply that leaves the outcome open.
HEADINGS = ("succeeded", "refused", "errors")
#: The table cuts the description of a fault after this many characters.
TITLE_CHARACTERS = 120


class Tally(NamedTuple):
    """How many operations succeeded, were rejected, and ended with any other error."""

    answered: int = 0
    refused: int = 0
    unanswered: int = 0


class During(NamedTuple):
    """Counts of the operations that started during a fault.

    For an instantaneous fault such as a kill, this covers the period until the next fault.
    """

    text: str
    began: float
    ended: float | None
    tally: Tally


class _Row(NamedTuple):
    title: str
    tally: Tally


@dataclass(frozen=True)
class Evidence:
    """Operation counts per client and per fault.

    ``faults`` is sorted by start time. ``notes`` lists caveats that did not affect the verdict.
    """

    clients: Mapping[str, Tally]
    faults: Sequence[During]
    notes: Sequence[str] = ()

    @classmethod
    def of_json(cls, stored: Mapping[str, Any]) -> Evidence:
        """Rebuild the evidence from the output of `as_json`."""
        faults = []
        for fault in stored["faults"]:
            tally = Tally(fault["answered"], fault["refused"], fault["unanswered"])
            faults.append(During(fault["text"], fault["began"], fault["ended"], tally))
        clients = {name: Tally(**tally) for name, tally in stored["clients"].items()}
        return cls(clients, faults, stored["notes"])

    @property
    def total(self) -> Tally:
        return _sum(self.clients.values())

    def lines(self, zero: float) -> list[str]:
        """Format the evidence as a table and notes. Times are in seconds since ``zero``."""
        clients = [_Row(name, tally) for name, tally in self.clients.items()]
        faults = [_Row(_title(fault, zero), fault.tally) for fault in self.faults]
        rows = _least_successful(clients, "clients") + _least_successful(faults, "faults")
        lines = [_table_line(HEADINGS, "")] if rows else []
        for row in rows:
            lines.append(_table_line([f"{number:,}" for number in row.tally], row.title))
        return lines + [f"note: {note}" for note in self.notes]

    def as_json(self) -> dict[str, object]:
        return {
            **self.total._asdict(),
            "clients": {name: tally._asdict() for name, tally in self.clients.items()},
            "faults": [
                {"text": text, "began": began, "ended": ended, **tally._asdict()}
                for text, began, ended, tally in self.faults
            ],
            "notes": list(self.notes),
        }


class _StartTimes:
    """The start times of some operations, kept sorted so that they are quick to count."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._answered: list[float] = []
        self._refused: list[float] = []
        self._unanswered: list[float] = []
        for operation in operations:
            if operation.result == OK:
                self._answered.append(operation.began)
            elif operation.was_refused:
                self._refused.append(operation.began)
            else:
                self._unanswered.append(operation.began)
        for times in (self._answered, self._refused, self._unanswered):
            times.sort()

    def tally(self) -> Tally:
        return Tally(len(self._answered), len(self._refused), len(self._unanswered))

    def tally_between(self, since: float, until: float) -> Tally:
        """Count the operations that started at ``since`` or later, but before ``until``."""

        def count(times: list[float]) -> int:
            return bisect_left(times, until) - bisect_left(times, since)

        return Tally(count(self._answered), count(self._refused), count(self._unanswered))


def gather(history: Sequence[Operation], circumstances: Circumstances) -> Evidence:
    """Count operations by client and by fault.

    Faults that ended before the history began are ignored.
    """
    by_client = grouped(history, attrgetter("process"))
    for name in circumstances.clients:
        by_client.setdefault(name, [])  # list a client even if it recorded nothing
    clients = {name: _StartTimes(by_client[name]).tally() for name in sorted(by_client)}

    start = min(map(by_begin, history), default=-math.inf)
    all_faults = _merged(circumstances.faults)
    faults = [fault for fault in all_faults if fault.ended is None or fault.ended >= start]

    start_times = _StartTimes(history)
    counted_faults = []
    for fault in faults:
        tally = start_times.tally_between(fault.began, _counted_until(fault, faults))
        counted_faults.append(fault._replace(tally=tally))
    return Evidence(clients, counted_faults)


def _counted_until(fault: During, faults: Sequence[During]) -> float:
    """Return the end of the period in which operations count towards a fault."""
    if fault.ended is None:
        return math.inf
    if fault.ended != fault.began:
        return fault.ended

    # The fault was instantaneous, so count until the next one starts.
    next_index = bisect_right(faults, fault.began, key=by_begin)
    return faults[next_index].began if next_index < len(faults) else math.inf


def _merged(faults: Sequence[Fault]) -> list[During]:
    """Merge the hosts' reports into one time span for each fault, sorted by start time."""
    spans = []
    for parts in _reports_of_each_fault(faults):
        began = max(part["began"] for part in parts)  # when it was active on all of its hosts
        spans.append(During(_description(parts), began, _end(parts, began), Tally()))
    return sorted(spans, key=by_begin)


def _reports_of_each_fault(reports: Sequence[Fault]) -> list[list[Fault]]:
    """Group the reports that describe the same fault, in the order of their hosts.

    A partition or power cut is reported separately by each affected host, with the fault's ID as
    the target. Any other report is a group of its own.
    """
    groups = []
    groups_by_id: dict[str, list[Fault]] = {}
    for report in sorted(reports, key=lambda report: report["host"] or ""):
        if not _spans_hosts(report):
            groups.append([report])
        elif report["id"] in groups_by_id:
            groups_by_id[report["id"]].append(report)
        else:
            new_group = [report]
            groups_by_id[report["id"]] = new_group
            groups.append(new_group)
    return groups


def _spans_hosts(fault: Fault) -> bool:
    return bool(fault["target"] == fault["id"])


def _end(parts: Sequence[Fault], began: float) -> float | None:
    """Return when a fault first vanished from a host, or else when it was healed on all of them."""
    if vanished := [part["ended"] for part in parts if "vanished" in part]:
        return float(max(began, min(vanished)))
    ends = [part["ended"] for part in parts]
    return None if None in ends else float(max(ends))


def _description(parts: Sequence[Fault]) -> str:
    """Describe a fault, given the report from each host that it affected."""
    first = parts[0]
    if _spans_hosts(first):
        return f"{first['fault']}, {_effects_on_hosts(parts)}"

    words = [first["host"], first["target"], first["text"]]
    if "error" in first:
        words.append("(failed)")
    return " ".join(word for word in words if word)


def _effects_on_hosts(parts: Sequence[Fault]) -> str:
    """List each effect with its hosts. The rarest effect, such as being isolated, comes first."""
    parts_by_effect = grouped(parts, lambda part: part["text"])
    rarest_first = sorted(parts_by_effect, key=lambda effect: len(parts_by_effect[effect]))
    phrases = []
    for effect in rarest_first:
        hosts = ", ".join(part["host"] for part in parts_by_effect[effect])
        phrases.append(f"{hosts}: {effect}")
    return "; ".join(phrases)


def _sum(tallies: Iterable[Tally]) -> Tally:
    return Tally(*map(sum, zip(*tallies, strict=True)))


def _title(fault: During, zero: float) -> str:
    began = f"{fault.began - zero:.1f}"
    text = shortened(fault.text, TITLE_CHARACTERS)
    if fault.ended == fault.began:
        return f"after {text}, at {began} s"
    if fault.ended is None:
        return f"during {text}, from {began} s"
    return f"during {text}, {began} to {fault.ended - zero:.1f} s"


def _least_successful(rows: list[_Row], noun: str) -> list[_Row]:
    """Shorten a long table by keeping only the rows with the fewest successes.

    Those rows stay in their original order, and the rest are summed into a final row.
    """
    if len(rows) <= ROWS + 1:  # a summary of a single row would save nothing
        return rows
    worst_first = sorted(range(len(rows)), key=lambda index: rows[index].tally.answered)
    kept = [rows[index] for index in sorted(worst_first[:ROWS])]
    rest = [rows[index].tally for index in worst_first[ROWS:]]
    return [*kept, _Row(f"{len(rest):,} more {noun}", _sum(rest))]


def _table_line(cells: Sequence[str], title: str) -> str:
    succeeded, refused, errors = cells
    return f"{succeeded:>10} {refused:>9} {errors:>11}  {title}".rstrip()
