"""The verdict of a check, with its reason and supporting evidence.

The evidence consists of operation counts by client and by fault, and errors to quote.
"""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeVar

from faultline.history.operation import OK, READS, Operation, by_begin, grouped, shortened
from faultline_common.reporting.result import Result

#: A fault on one host, as reported by `fab faults` (began, ended, host, target and text).
Fault = Mapping[str, Any]
#: How many clients and faults the table lists before it summarizes the rest.
ROWS = 6
#: The table's columns. An error can be a timeout, or a reply that leaves the outcome open.
HEADINGS = "succeeded", "refused", "errors"
#: The table cuts the description of a fault after this many characters.
TITLE_CHARACTERS = 120
#: Matches a word that contains a digit, such as a port number, a UUID or "h1-35".
_ID = re.compile(r"(?<![\w-])[\w-]*\d[\w-]*")
VALID, INVALID, UNKNOWN = "valid", "invalid", "unknown"
#: The maximum number of reasons to list in a verdict.
REASONS = 5
A = TypeVar("A", bound=Mapping[str, object])


class Tally(NamedTuple):
    """Operation counts by outcome. ``refused`` counts the ones that were rejected."""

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


@dataclass(frozen=True)
class Circumstances:
    """Everything that the checker needs besides the operations themselves.

    This is saved so that a run can be checked again later.

    - ``faults``: the faults from `fab faults`, converted to the history's clock.
    - ``clients``: the clients that must keep working to the end of the history.
    - ``gaps``: descriptions of anything that could not be recorded.
    - ``allow``: the requirements that the test has waived (see progress.py).
    - ``patience``: if set, it is a violation to keep failing for this long after the faults.
    - ``failures``: the violations that were found on the hosts, as (anomaly, reason) pairs.
    - ``hosts``: the hosts that run the user's programs, if they are known.
    - ``stopped``: when the clients were told to stop, if that is known.
    """

    faults: Sequence[Fault] = ()
    clients: Sequence[str] = ()
    gaps: Sequence[str] = ()
    allow: Sequence[str] = ()
    patience: float = 0
    failures: Sequence[tuple[str, str]] = ()
    hosts: Sequence[str] = ()
    stopped: float | None = None

    def client_of(self, operation: Operation) -> str:
        """Return an operation's client. A client's threads have names like h1/Thread-1."""
        parent = operation.process.partition("/")[0]
        return parent if parent in self.clients else operation.process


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
        faults = [
            During(one["text"], one["began"], one["ended"], Tally(*map(one.get, Tally._fields)))
            for one in stored["faults"]
        ]
        clients = {name: Tally(**tally) for name, tally in stored["clients"].items()}
        return cls(clients, faults, stored["notes"])

    @property
    def total(self) -> Tally:
        return _sum(self.clients.values())

    def lines(self, zero: float) -> list[str]:
        """Format the evidence as a table and notes. Times are in seconds since ``zero``."""
        faults = [(_title(fault, zero), fault.tally) for fault in self.faults]
        rows = [*_fewest([*self.clients.items()], "clients"), *_fewest(faults, "faults")]
        cells: list[tuple[Sequence[str], str]] = [(HEADINGS, "")] if rows else []
        cells += [(tuple(f"{number:,}" for number in tally), name) for name, tally in rows]
        table = ["{:>10} {:>9} {:>11}  {}".format(*row, name).rstrip() for row, name in cells]
        return [*table, *(f"note: {note}" for note in self.notes)]

    def as_json(self) -> dict[str, Any]:
        return {
            **self.total._asdict(),
            "clients": {name: tally._asdict() for name, tally in self.clients.items()},
            "faults": [
                {"text": text, "began": began, "ended": ended, **tally._asdict()}
                for text, began, ended, tally in self.faults
            ],
            "notes": list(self.notes),
        }


def _sum(tallies: Iterable[Tally]) -> Tally:
    return Tally(*map(sum, zip(*tallies, strict=True)))


def _title(fault: During, zero: float) -> str:
    began, text = f"{fault.began - zero:.1f}", shortened(fault.text, TITLE_CHARACTERS)
    if fault.ended == fault.began:
        return f"after {text}, at {began} s"
    if fault.ended is None:
        return f"during {text}, from {began} s"
    return f"during {text}, {began} to {fault.ended - zero:.1f} s"


def _fewest(rows: Sequence[tuple[str, Tally]], unit: str) -> list[tuple[str, Tally]]:
    """Shorten a long table by keeping only the rows with the fewest responses.

    Those rows stay in their original order, and the rest are summed into a final row.
    """
    if len(rows) <= ROWS + 1:
        return list(rows)
    places = sorted(range(len(rows)), key=lambda place: rows[place][1].answered)
    rest = f"{len(rows) - ROWS:,} more {unit}", _sum(rows[place][1] for place in places[ROWS:])
    return [*(rows[place] for place in sorted(places[:ROWS])), rest]


def gather(history: Sequence[Operation], given: Circumstances) -> Evidence:
    """Count operations by client and by fault.

    Faults that ended before the history began are ignored.
    """
    counts: dict[str, list[int]] = defaultdict(lambda: [0, 0, 0])
    counts.update((client, [0, 0, 0]) for client in given.clients)
    begins: tuple[list[float], ...] = [], [], []
    for one in history:
        column = 0 if one.result == OK else 1 if one.was_refused else 2
        counts[one.process][column] += 1
        begins[column].append(one.began)
    for times in begins:
        times.sort()
    start = min((times[0] for times in begins if times), default=-math.inf)
    spans = [span for span in _spans(given.faults) if span.ended is None or span.ended >= start]
    starts = [*(span.began for span in spans), math.inf]
    faults = []
    for span in spans:
        until = math.inf if span.ended is None else span.ended
        if until == span.began:
            until = starts[bisect_left(starts, math.nextafter(until, math.inf))]
        numbers = (bisect_left(times, until) - bisect_left(times, span.began) for times in begins)
        faults.append(span._replace(tally=Tally(*numbers)))
    return Evidence({name: Tally(*counts[name]) for name in sorted(counts)}, faults)


def _spans(faults: Sequence[Fault]) -> list[During]:
    """Return the time span of each fault, sorted by start time.

    A partition or power cut is reported separately by each affected host. These reports are merged
    into a single fault, using the latest of their start times.
    """
    parts: dict[object, list[Fault]] = defaultdict(list)
    for place, fault in enumerate(sorted(faults, key=lambda fault: fault["host"] or "")):
        parts[fault["id"] if fault["target"] == fault.get("id") else place].append(fault)
    spans = []
    for key, own in parts.items():
        host, target, text = (own[0][name] for name in ("host", "target", "text"))
        words = [host, target, text]
        if key == target and (kind := own[0].get("fault", "partition")):
            words = [f"{kind},", _effects(own)]
        began, ends = max(part["began"] for part in own), [part["ended"] for part in own]
        early = [max(began, part["ended"]) for part in own if "vanished" in part]
        ended = min(early) if early else None if None in ends else max(ends)
        spans.append(During(" ".join(filter(None, words)), began, ended, Tally()))
    return sorted(spans, key=by_begin)


def _effects(parts: Sequence[Fault]) -> str:
    """Describe a fault's effect on every host. An isolated host comes first."""
    groups = sorted(grouped(parts, lambda part: part["text"]).values(), key=len)
    return "; ".join(f"{', '.join(p['host'] for p in own)}: {own[0]['text']}" for own in groups)


def quote_errors(operations: Sequence[Operation]) -> str:
    """Format the most frequent error for appending to a message, or return "" if there is none.

    The error of a failed final read is quoted too. It describes the state that the system was left
    in, but is usually outnumbered by the timeouts during a fault.
    """
    if not (usual := _most_frequent(operations)):
        return ""
    last = {(one.process, one.of): one for one in sorted(operations, key=by_begin)}
    final = _most_frequent(one for one in last.values() if one.kind in READS)
    return f": {usual}" if final in ("", usual) else f": {usual} (final read: {final})"


def _most_frequent(operations: Iterable[Operation]) -> str:
    """Return the most frequent error. Errors that differ only in numbers or IDs count as one."""
    errors = Counter(one.error for one in operations if one.error and one.result != OK)
    groups = grouped((error for error, _ in errors.most_common()), lambda text: _ID.sub("0", text))
    largest = max(groups.values(), key=lambda group: sum(errors[e] for e in group), default=[""])
    return largest[0].removesuffix(": ")  # an exception may have no message


def abridged(reasons: Sequence[str]) -> list[str]:
    """Return the first few distinct reasons, followed by a count of the rest."""
    shown = [*dict.fromkeys(reasons)]
    if len(shown) > REASONS:
        shown[REASONS:] = [f"and {len(shown) - REASONS:,} more"]
    return shown


@dataclass(frozen=True, repr=False)
class Verdict:
    """The result of checking a history. It is truthy only if the history is valid.

    - ``verdict``: "valid", "invalid" or "unknown".
    - ``reason``: a human-readable explanation.
    - ``witness``: a few operations that are enough to prove a violation, sorted by start time.
    - ``start``: the time at which the history started.
    - ``evidence``: operation counts per client and per fault.
    - ``lost``: for each element that a set lost, the operation that acknowledged it.
    - ``given``: the additional inputs needed to repeat the check.
    - ``anomalies``: the type of each violation, such as "lost" or "not-linearizable".
    """

    verdict: str
    reason: str
    witness: tuple[Operation, ...] = ()
    start: float = 0.0
    evidence: Evidence = field(default=Evidence({}, ()), hash=False)
    lost: tuple[Operation, ...] = ()
    given: Circumstances = field(default=Circumstances(), hash=False)
    anomalies: tuple[str, ...] = ()

    @classmethod
    def of(cls, wrong: Sequence[str], inconclusive: Sequence[str], right: str = "") -> Verdict:
        """Combine findings into a verdict. Violations take precedence over inconclusive checks."""
        reasons = abridged(wrong or inconclusive)
        reasons[:-1] = [reason.removesuffix(".") for reason in reasons[:-1]]
        return cls(
            INVALID if wrong else UNKNOWN if inconclusive else VALID, "; ".join(reasons) or right
        )

    @classmethod
    def of_violations(cls, violations: Sequence[Verdict]) -> Verdict:
        """Combine invalid verdicts into one. Losses come first, starting with the earliest."""
        ordered = sorted(violations, key=lambda one: one.lost[0].ended if one.lost else math.inf)
        shown = {id(one): one for found in ordered[:REASONS] for one in found.witness}
        return replace(
            cls.of([found.reason for found in ordered], ()),
            witness=tuple(sorted(shown.values(), key=by_begin)),
            lost=tuple(one for found in ordered for one in found.lost),
            anomalies=tuple(dict.fromkeys(one for found in ordered for one in found.anomalies)),
        )

    def with_notes(self, notes: Sequence[str]) -> Verdict:
        return replace(self, evidence=replace(self.evidence, notes=[*self.evidence.notes, *notes]))

    def __bool__(self) -> bool:
        return self.verdict == VALID

    def __repr__(self) -> str:
        return f"{self.verdict}: {self.reason}"

    def __str__(self) -> str:
        return self.text(self.start)

    def text(self, zero: float) -> str:
        """Format the verdict's reason, the offending operations and the operation counts.

        Times are shown in seconds since the timestamp ``zero``.
        """
        width = max((len(operation.process) for operation in self.witness), default=0)
        lines = [
            f"{one.began - zero:8.3f} to {one.ended - zero:.3f} s  {one.process:{width}}  {one}"
            + one.outcome
            for one in self.witness
        ]
        return "\n".join([repr(self), *lines, *self.evidence.lines(zero)])

    def as_json(self) -> dict[str, Any]:
        return {
            "verdict": self.verdict,
            "reason": self.reason,
            "witness": [vars(operation) for operation in self.witness],
            "evidence": self.evidence.as_json(),
        }

    def result(self, answer: A, lines: Sequence[str]) -> Result[A]:
        """Convert the verdict to a command result, with exit code 1 if invalid or 2 if unknown."""
        text = "\n".join(lines)
        if self.verdict == INVALID:
            return Result(answer, lines, failed=text)
        return Result(answer, lines, unknown=text if self.verdict == UNKNOWN else "")
