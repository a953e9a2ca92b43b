"""List what happened around a violation: the guilty operations, the faults and the log lines."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import Any, NamedTuple

from faultline.cluster.faults.past_faults import describe_damage, describe_losses
from faultline.cluster.runs.log_excerpts import MAX_LINE_LENGTH, Excerpt, Window, choose_lines
from faultline.cluster.runs.log_lines import format_row
from faultline.cluster.runs.run_folders import Run, RunFolders
from faultline.history.availability import AVAILABILITY
from faultline.history.evidence import During, Evidence
from faultline.history.operation import OK, Operation, by_begin, grouped, shortened
from faultline.history.verdict import INVALID
from faultline_common.reporting.escaping import one_line
from faultline_common.wording import plural

#: The maximum number of rows in the list around a violation.
MAX_ROWS = 55
#: The maximum number of log lines in the list for a failure without a violation.
MAX_LAST_LINES = 20
#: The maximum numbers of guilty operations, faults and notes in a list.
MAX_OPERATIONS = 10
MAX_FAULTS = 8
MAX_NOTES = 3
#: How far the list reaches before the first guilty operation, and after the last.
BEFORE_SECONDS = 5.0
AFTER_SECONDS = 0.25
#: An operation that takes longer than this gets a second row for its end.
LONG_SECONDS = 0.5
#: A guilty value with fewer characters than this would match too many log lines.
MIN_VALUE_LENGTH = 3
GUILTY_MARK = ">>>"
FAULT_MARK = "!"


class ListRow(NamedTuple):
    """An operation, fault or log line in the list. ``at`` is a Unix time."""

    at: float
    source: str
    text: str
    mark: str = ""


class _Violation(NamedTuple):
    """The facts about a violation that a saved verdict provides. All times are Unix times."""

    #: The operations to show.
    guilty: list[Operation]
    #: How many other operations the verdict lists as guilty.
    omitted_operations: int
    #: All of the run's faults.
    faults: Sequence[During]

    @property
    def start(self) -> float:
        """The start of the period of interest, shortly before the first guilty operation."""
        return self.guilty[0].began - BEFORE_SECONDS

    @property
    def end(self) -> float:
        return max(operation.ended for operation in self.guilty)


def describe_violation(run: Run, verdict: Mapping[str, Any] | None = None) -> list[str]:
    """Describe what happened around a saved run's violation, or return [] if it has none.

    ``verdict`` replaces the saved verdict, and has the same keys. Every *.log file in the run's
    directory is merged in. Raises RunError if one cannot be read.
    """
    with RunFolders(run.path).as_owner():
        violation = _read_violation(run, verdict or run.saved_verdict)
        if violation is None:
            return []

        faults = _faults_by_proximity(violation)
        rows = _key_rows(run, violation, faults[:MAX_FAULTS])
        window = _window_around(violation, rows, run.start)
        excerpt = choose_lines(run.path.glob("*.log"), window, max_lines=MAX_ROWS - len(rows))

    origin = "the start of the run" if run.kind == "chaos" else "the first operation"
    legend = f"{GUILTY_MARK} marks the guilty operations"
    omitted = {
        "log line": excerpt.omitted,
        "fault": len(faults[MAX_FAULTS:]),
        "other guilty operation": violation.omitted_operations,
    }
    return [
        f"Around the violation, in seconds since {origin} ({legend}):",
        *_format_list(rows, excerpt, run.start),
        *_format_omissions(omitted),
        f"The full history and logs are in {run.path.absolute()}",
    ]


def last_lines(logs: Iterable[Path], zero: float, faults: Sequence[ListRow] = ()) -> list[str]:
    """Return a short merged list of the most recent lines, for a failure without a violation.

    Times are shown in seconds since the Unix time ``zero``.
    """
    window = Window(run_start=zero, start=-math.inf, end=math.inf)
    excerpt = choose_lines(logs, window, MAX_LAST_LINES)
    lines = _format_list(faults[-MAX_FAULTS:], excerpt, zero)
    return lines + _format_omissions({"log line": excerpt.omitted})


def data_loss_rows(run: Run) -> list[ListRow]:
    """Return a row for each host on which a power cut discarded data, or a file was damaged."""
    rows = []
    faults = run.facts["given"]["faults"] if run.kind == "history" else []
    for fault in faults:
        if fault.get("lost", {}).get("files"):
            text = f"{fault['host']} {describe_losses(fault['lost'])}"
            rows.append(ListRow(fault["began"], "fault", text, FAULT_MARK))
        if "damage" in fault:
            text = f"{fault['host']} {fault['target']}: {describe_damage(fault['damage'])}"
            rows.append(ListRow(fault["began"], "fault", text, FAULT_MARK))
    return rows


def _read_violation(run: Run, verdict: Mapping[str, Any]) -> _Violation | None:
    """Return the violation in a run's verdict, or None if no operations prove one."""
    if verdict.get("verdict") != INVALID:
        return None

    witness = [Operation(**fields) for fields in verdict.get("witness", ())]
    if not witness:
        return None

    faults = Evidence.of_json(verdict["evidence"]).faults
    if run.kind == "chaos":
        # A chaos run counts time from its start, so convert to the Unix times that the logs use.
        witness = [shifted(operation, run.start) for operation in witness]
        faults = [_shifted_fault(fault, run.start) for fault in faults]

    # The operations around an outage belong together, whatever their keys.
    is_outage = AVAILABILITY in verdict or _looks_like_outage(witness)
    guilty = witness if is_outage else _first_violation(witness)
    return _Violation(guilty, omitted_operations=len(witness) - len(guilty), faults=faults)


def _looks_like_outage(witness: Sequence[Operation]) -> bool:
    """Return True if a witness is short enough to show in full, and ends with an error."""
    return len(witness) <= MAX_OPERATIONS and bool(witness[-1].error)


def shifted(operation: Operation, seconds: float) -> Operation:
    """Return a copy of an operation with ``seconds`` added to its times."""
    return replace(operation, began=operation.began + seconds, ended=operation.ended + seconds)


def _shifted_fault(fault: During, seconds: float) -> During:
    return fault._replace(began=fault.began + seconds, ended=(fault.ended or 0) + seconds)


def first_and_last(operations: Sequence[Operation], limit: int) -> list[Operation]:
    """Shorten a list to ``limit`` operations, an even number, by leaving out its middle."""
    if len(operations) <= limit:
        return list(operations)
    half = limit // 2
    return [*operations[:half], *operations[-half:]]


def _first_violation(witness: Sequence[Operation]) -> list[Operation]:
    """Return the guilty operations of the key that went wrong first, sorted by start time."""
    operations_by_key = grouped(sorted(witness, key=by_begin), attrgetter("of"))
    earliest = min(operations_by_key.values(), key=lambda operations: operations[-1].began)
    return first_and_last(earliest, MAX_OPERATIONS)


def _faults_by_proximity(violation: _Violation) -> list[During]:
    """Return the faults around a violation, starting with the closest to a guilty operation."""

    def seconds_from_violation(fault: During) -> float:
        return min(_seconds_between(fault, operation) for operation in violation.guilty)

    overlapping = [
        fault
        for fault in violation.faults
        if fault.began <= violation.end and _end_of(fault) >= violation.start
    ]
    return sorted(overlapping, key=seconds_from_violation)


def _seconds_between(fault: During, operation: Operation) -> float:
    """Return the length of the gap between a fault and an operation, or 0 if they overlap."""
    gap_after_fault = operation.began - _end_of(fault)
    gap_before_fault = fault.began - operation.ended
    return max(0, gap_after_fault, gap_before_fault)


def _end_of(fault: During) -> float:
    """Return when a fault ended, or infinity if it is still active."""
    return fault.ended or math.inf


def _key_rows(run: Run, violation: _Violation, faults: Sequence[During]) -> list[ListRow]:
    """Return the rows that are always shown: the faults, the guilty operations and lost data."""
    rows: list[ListRow] = []
    for fault in faults:
        rows += _fault_rows(fault, run.start, list_end=violation.end + AFTER_SECONDS)
    for operation in violation.guilty:
        rows += _operation_rows(operation, run.start)

    recent_losses = [
        row for row in data_loss_rows(run) if violation.start <= row.at <= violation.end
    ]
    return rows + recent_losses[:MAX_FAULTS]


def _fault_rows(fault: During, run_start: float, list_end: float) -> Iterator[ListRow]:
    """Yield a row for the start of a fault, and one for its end if that is within the list."""
    if fault.ended == fault.began:
        yield ListRow(fault.began, "fault", fault.text, FAULT_MARK)
        return

    duration = "still active" if fault.ended is None else f"until {fault.ended - run_start:.3f} s"
    yield ListRow(fault.began, "fault", f"{fault.text} ({duration})", FAULT_MARK)
    if fault.ended and fault.ended <= list_end:
        yield ListRow(fault.ended, "fault ends", fault.text, FAULT_MARK)


def _operation_rows(operation: Operation, run_start: float) -> Iterator[ListRow]:
    """Yield a row for the start of a guilty operation, and one for its end if it was slow."""
    source = f"client {operation.process}"
    outcome = _outcome(operation)
    ending = f"{outcome} at {operation.ended - run_start:.3f} s"
    if operation.error:
        ending += f": {operation.error}"

    yield ListRow(operation.began, source, f"{operation} ({ending})", GUILTY_MARK)
    if operation.ended - operation.began > LONG_SECONDS:
        yield ListRow(operation.ended, source, f"{outcome}: {operation}", GUILTY_MARK)


def _outcome(operation: Operation) -> str:
    if operation.result == OK:
        return "succeeded"
    return "refused" if operation.was_refused else "failed"


def _window_around(violation: _Violation, key_rows: Sequence[ListRow], run_start: float) -> Window:
    """Return the window in which to look for log lines. It includes all of ``key_rows``."""
    key_times = {row.at for row in key_rows}
    key_times.update(operation.ended for operation in violation.guilty)
    return Window(
        run_start=run_start,
        start=min(violation.start, *key_times),
        end=violation.end + AFTER_SECONDS,
        key_times=sorted(key_times),
        guilty_values=_searchable_values(violation.guilty),
    )


def _searchable_values(operations: Sequence[Operation]) -> frozenset[str]:
    """Return the values of the operations that are long enough to search the logs for."""
    values = []
    for operation in operations:
        if operation.kind == "swap":
            values.extend(operation.value)  # the old value and the new one
        else:
            values += [operation.value, *operation.arguments]

    texts = [str(value) for value in values if isinstance(value, str | int)]
    return frozenset(text for text in texts if len(text) >= MIN_VALUE_LENGTH)


def _format_list(key_rows: Sequence[ListRow], excerpt: Excerpt, run_start: float) -> list[str]:
    """Format the given rows and the log lines in order of time, followed by any notes."""
    rows = list(key_rows)
    for line in excerpt.lines:
        mark = FAULT_MARK if line.is_exit else ""
        rows.append(ListRow(line.at, line.source, line.text, mark))
    rows.sort(key=attrgetter("at"))

    source_width = max((len(row.source) for row in rows), default=0)
    texts = []
    for row in rows:
        mark_and_time = f"{row.mark:3} {row.at - run_start:8.3f} s"
        texts.append(format_row(mark_and_time, row.source, source_width, row.text))

    texts += _format_notes(excerpt.notes)
    return [one_line(text) for text in texts]


def _format_notes(notes: Sequence[str]) -> list[str]:
    lines = [f"note: {shortened(note, MAX_LINE_LENGTH)}" for note in notes[:MAX_NOTES]]
    if others := notes[MAX_NOTES:]:
        lines.append(f"note: {plural(len(others), 'more log')} could not be shown in full.")
    return lines


def _format_omissions(counts: dict[str, int]) -> list[str]:
    """Return a line that says what was left out, if anything, given a count for each noun."""
    omissions = [plural(count, noun) for noun, count in counts.items() if count]
    return [f"Left out: {', '.join(omissions)}."] if omissions else []
