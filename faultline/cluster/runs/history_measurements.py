"""Derive a run's per-second table and events from a client history, for its timeline."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from heapq import nlargest

from faultline.cluster.runs.events import Event, event
from faultline.cluster.runs.per_second import TableRow, latency_columns
from faultline.history.operation import OK, Operation, by_end, grouped

#: An operation that takes longer than this appears as an event.
SLOW_SECONDS = 0.2
#: Only this many of the slowest operations appear as events.
MAX_SLOW_OPERATIONS = 20
#: The maximum number of rows in samples.csv.
MAX_TABLE_ROWS = 3600
#: The shortest interval that a row can cover, so that rates are never divided by zero.
MIN_ROW_SECONDS = 0.001
#: The maximum number of clients whose lost writes get a lane of their own.
MAX_LOSS_LANES = 8
#: Lost writes are merged so that a lane has at most about this many events.
MAX_LOSS_EVENTS = 20
#: The lane for events that are not attributed to a single client.
SHARED_LANE = "clients"


def sample_table(
    operations: Sequence[Operation], start: float, end: float, lost: Sequence[Operation] = ()
) -> list[TableRow]:
    """Return the rows of samples.csv for a history.

    The rows cover equal intervals of about one second. Long histories use longer intervals, so that
    the number of rows stays within MAX_TABLE_ROWS. Each row contains its end time, latency
    percentiles and three rates: successful operations, unsuccessful operations, and writes that
    were acknowledged but later lost.
    """
    row_count = min(MAX_TABLE_ROWS, max(1, round(end - start)))
    row_seconds = max(MIN_ROW_SECONDS, (end - start) / row_count)

    def row_of(operation: Operation) -> int:
        return min(row_count - 1, int((operation.ended - start) / row_seconds))

    operations_by_row = grouped(operations, row_of)
    losses_by_row = Counter(map(row_of, lost))

    table = []
    for row in range(row_count):
        row_operations = operations_by_row.get(row, [])
        successes = sum(operation.result == OK for operation in row_operations)
        table.append(
            {
                "second": (row + 1) * row_seconds,
                "answered": successes / row_seconds,
                "unanswered": (len(row_operations) - successes) / row_seconds,
                "lost": losses_by_row[row] / row_seconds,
                **latency_columns(_latency_histogram(row_operations)),
            }
        )
    return table


def _latency_histogram(operations: Sequence[Operation]) -> Counter[str]:
    microseconds = (int(1e6 * _duration(operation)) for operation in operations)
    return Counter(map(str, microseconds))


def _duration(operation: Operation) -> float:
    return operation.ended - operation.began


def client_events(operations: Sequence[Operation], witness: Sequence[Operation]) -> list[Event]:
    """Return events for the slowest operations and for any that prove a consistency violation."""
    events = []
    for operation in nlargest(MAX_SLOW_OPERATIONS, operations, key=_duration):
        if _duration(operation) > SLOW_SECONDS and operation not in witness:
            text = f"{operation.action} {operation.of!r} waiting"
            events.append(event(SHARED_LANE, "wait", text, operation.began, operation.ended))
    return events + witness_events(witness)


def witness_events(witness: Sequence[Operation]) -> list[Event]:
    """Return an event for each operation that helps to prove a consistency violation."""
    return [
        event(operation.process, "witness", str(operation), operation.began, operation.ended)
        for operation in witness
    ]


def loss_events(lost_writes: Sequence[Operation], history_seconds: float) -> list[Event]:
    """Return events that show when each client made writes that were acknowledged and then lost.

    If too many clients are affected to give each its own lane, they share a single lane.
    """
    in_order = sorted(lost_writes, key=by_end)
    writes_by_lane = grouped(in_order, lambda write: write.process)
    if len(writes_by_lane) > MAX_LOSS_LANES:
        writes_by_lane = {SHARED_LANE: in_order}

    events = []
    for lane, writes in writes_by_lane.items():
        for burst in _bursts(writes, max_gap_seconds=history_seconds / MAX_LOSS_EVENTS):
            text = f"{len(burst):,} acknowledged, then lost"
            events.append(event(lane, "lost", text, burst[0].began, burst[-1].ended))
    return events


def _bursts(operations: Sequence[Operation], max_gap_seconds: float) -> list[list[Operation]]:
    """Split a sorted list of operations wherever there is a long gap between two of them."""
    bursts: list[list[Operation]] = []
    previous = None
    for operation in operations:
        if previous is None or operation.began - previous.ended > max_gap_seconds:
            bursts.append([])
        bursts[-1].append(operation)
        previous = operation
    return bursts
