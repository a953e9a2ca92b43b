"""Count a history's operations by client and by fault, and format the counts as a table."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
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


def gather(history: Sequence[Operation], circumstances: Circumstances) -> Evidence:
    """Count operations by client and by fault.

    Faults that ended before the history began are ignored.
    """
    # Both of these have a column for each field of a Tally.
    counts: dict[str, list[int]] = defaultdict(lambda: [0, 0, 0])
    start_times: list[list[float]] = [[], [], []]
    for client in circumstances.clients:
        counts[client] = [0, 0, 0]  # list a client even if it recorded nothing
    for operation in history:
        column = _column(operation)
        counts[operation.process][column] += 1
        start_times[column].append(operation.began)
    for times in start_times:
        times.sort()

    start = min((times[0] for times in start_times if times), default=-math.inf)
    faults = _merged(circumstances.faults)
    faults = [fault for fault in faults if fault.ended is None or fault.ended >= start]
    return Evidence(
        clients={name: Tally(*counts[name]) for name in sorted(counts)},
        faults=[_with_tally(fault, faults, start_times) for fault in faults],
    )


def _column(operation: Operation) -> int:
    """Return the index of the field of a `Tally` that counts an operation."""
    if operation.result == OK:
        return 0
    return 1 if operation.was_refused else 2


def _with_tally(
    fault: During, faults: Sequence[During], start_times: Sequence[Sequence[float]]
) -> During:
    """Return the fault with the counts of the operations that started during it."""
    until = math.inf if fault.ended is None else fault.ended
    if until == fault.began:  # it was instantaneous, so count until the next fault
        next_index = bisect_left(faults, math.nextafter(fault.began, math.inf), key=by_begin)
        until = faults[next_index].began if next_index < len(faults) else math.inf

    counts = (bisect_left(times, until) - bisect_left(times, fault.began) for times in start_times)
    return fault._replace(tally=Tally(*counts))


def _merged(faults: Sequence[Fault]) -> list[During]:
    """Return the time span of each fault, sorted by start time.

    A partition or power cut is reported separately by each affected host, with the fault's ID as
    the target. These reports are merged into a single fault.
    """
    reports: dict[object, list[Fault]] = defaultdict(list)
    in_host_order = sorted(faults, key=lambda fault: fault["host"] or "")
    for index, fault in enumerate(in_host_order):
        group = fault["id"] if _spans_hosts(fault) else index  # any other fault stays on its own
        reports[group].append(fault)

    spans = []
    for parts in reports.values():
        began = max(part["began"] for part in parts)  # when it was active on all of its hosts
        spans.append(During(_description(parts), began, _end(parts, began), Tally()))
    return sorted(spans, key=by_begin)


def _spans_hosts(fault: Fault) -> bool:
    return bool(fault["target"] == fault.get("id"))


def _end(parts: Sequence[Fault], began: float) -> float | None:
    """Return when a fault first vanished from a host, or else when it was healed on all of them."""
    if vanished := [part["ended"] for part in parts if "vanished" in part]:
        return float(max(began, min(vanished)))
    ends = [part["ended"] for part in parts]
    return None if None in ends else float(max(ends))


def _description(parts: Sequence[Fault]) -> str:
    """Describe a fault's effect on every host. An isolated host comes first."""
    first = parts[0]
    kind = first.get("fault", "partition")
    if not kind or not _spans_hosts(first):
        words = [first["host"], first["target"], first["text"]]
        return " ".join(word for word in words if word)

    parts_by_effect = grouped(parts, lambda part: part["text"])
    effects = []
    for group in sorted(parts_by_effect.values(), key=len):
        hosts = ", ".join(part["host"] for part in group)
        effects.append(f"{hosts}: {group[0]['text']}")
    return f"{kind}, {'; '.join(effects)}"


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
