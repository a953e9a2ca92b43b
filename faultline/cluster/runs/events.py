"""Derive a run's events from its faults and the hosts' measurements."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, pairwise
from typing import Any, NamedTuple, NotRequired, TypedDict

from faultline.cluster.runs.per_second import Row
from faultline.cluster.wc_client.repair_records import HostRepair, repair_texts
from faultline_common.reporting.formats import format_checkpoint
from faultline_common.wording import plural
from provision.agent.traits import Trait

#: Hosts record about one row per second. A gap longer than this means that the driver was down.
SILENCE_SECONDS = 3.0
#: Replicas differ briefly during every commit. Only differences that last longer than this are
#: reported.
DIVERGED_SECONDS = 3.0

#: A fault on one host. See `Faults` in faults/past_faults.py for its keys.
RecordedFault = Mapping[str, Any]


class Event(TypedDict):
    """A line of events.jsonl. The times are Unix timestamps."""

    at: float
    #: None for an instantaneous event.
    until: float | None
    kind: str
    host: str
    text: str
    #: The ID of a fault. Other events do not have this key.
    id: NotRequired[str]
    #: What a fault does. Other events do not have this key.
    traits: NotRequired[Sequence[str]]
    #: How many inputs remained to be counted when a fault started.
    left: NotRequired[int]


class RecordedCheckpoint(TypedDict):
    """A checkpoint that a host took. See Checkpoint in wc/replication/checkpoints.py."""

    at: float
    milliseconds: float
    fork_milliseconds: float
    bytes: int
    error: str


class RecordedRepair(NamedTuple):
    """A row of a host's repair log. See wc/jobs/repair_logs.py."""

    at: float
    process: str
    #: "copied" or "adopted".
    action: str
    #: The replica that the splits were copied to, or the host whose splits were adopted.
    replica: str
    splits: int


class _Digest(NamedTuple):
    """The digest that a host's replica had at one time."""

    at: float
    host: str
    value: str


class _Agreement(NamedTuple):
    """A moment at which the replicas of all ``hosts`` had the same digest."""

    at: float
    digest: str
    hosts: list[str]


def event(host: str, kind: str, text: str, at: float, until: float | None = None) -> Event:
    return Event(at=at, until=until, kind=kind, host=host, text=text)


def is_fault(event: Event) -> bool:
    """Return True for an injected fault, and False for a consequence such as a restart."""
    return "id" in event


def end_of(event: Event) -> float:
    """Return when an event ended. An instantaneous event ends as it starts."""
    return event["at"] if event["until"] is None else event["until"]


def of_fault(fault: RecordedFault, end: float, left: int = 0) -> Event:
    """Convert a recorded fault to an event.

    A fault that is still active lasts until ``end``. ``left`` is the number of inputs that remained
    to be counted when the fault started.
    """
    is_instantaneous = fault["began"] == fault["ended"]
    ended = fault["ended"] or end
    return Event(
        at=fault["began"],
        until=None if is_instantaneous else ended,
        kind=_event_kind(fault),
        host=fault["host"],
        text=_fault_text(fault),
        id=fault["id"],
        traits=fault["traits"],
        left=left,
    )


def _event_kind(fault: RecordedFault) -> str:
    """Return the kind of a fault's event. The user may name a fault like any other event."""
    name: str = fault["fault"]
    return f"inject {name}" if Trait.CUSTOM in fault["traits"] else name


def _fault_text(fault: RecordedFault) -> str:
    text: str = fault["text"]

    # A partition uses its ID in place of a target, and its text already lists the hosts.
    has_target = fault["target"] != fault["id"]
    if has_target:
        text = f"{fault['target']} {text}"

    if "vanished" in fault:
        text += f" (ended early: {fault['vanished']['reason']})"
    if "error" in fault:
        text += " (failed)"
    return text


def of_checkpoint(host: str, checkpoint: RecordedCheckpoint) -> Event:
    if error := checkpoint["error"]:
        text = f"checkpoint failed: {error}"
    else:
        text = f"checkpoint: {format_checkpoint(checkpoint)}"
    return event(host, "checkpoint", text, checkpoint["at"])


def of_repair(host: str, repair: RecordedRepair) -> Event:
    """Convert a row of a host's repair log to an event.

    A repair is shown under the host that was repaired. An adoption is shown under the host that
    took over the splits.
    """
    record = HostRepair(
        host=host,
        process=repair.process,
        action=repair.action,
        replica=repair.replica,
        splits=repair.splits,
    )
    (text,) = repair_texts([record])
    if repair.action == "adopted":
        return event(host, "adoption", text, repair.at)

    kind = "read-repair" if repair.process == "read-repair" else "repair"
    return event(repair.replica, kind, text, repair.at)


def of_rows(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    """Yield the events, such as restarts, that show up in a host's measurements.

    ``rows`` is the result of `per_second.rows_since`.
    """
    measured = rows[1:]  # the first row only provides the counters' initial values
    for previous, row in pairwise(measured):
        if row["at"] - previous["at"] > SILENCE_SECONDS:
            text = "driver down, no measurements"
            yield event(host, "driver-away", text, previous["at"], row["at"])
        yield from _worker_changes(host, previous, row)

    yield from _redis_outages(host, measured)
    yield from _redis_restarts(host, measured)
    yield from _takeovers(host, rows)
    yield from _backpressure(host, rows)


def _worker_changes(host: str, previous: Row, row: Row) -> Iterator[Event]:
    """Yield an event for each worker that stopped or started between two measurements."""
    old_pids = previous.get("workers", {})
    new_pids = row.get("workers", {})
    for name in sorted(old_pids):
        if name not in new_pids:
            yield event(host, "worker-gone", f"{name} went down", row["at"])
    for name in sorted(new_pids):
        if new_pids[name] != old_pids.get(name):
            yield event(host, "worker-back", f"{name} started", row["at"])


def _redis_outages(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    def was_down(previous: Row, _: Row) -> bool:
        return "redis" in previous and previous["redis"] is None

    for first, last in _periods(rows, was_down):
        yield event(host, "redis-away", "Redis not responding", first["at"], last["at"])


def _redis_restarts(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    while_running = [row for row in rows if row.get("redis")]
    for previous, row in pairwise(while_running):
        if previous["redis"]["id"] != row["redis"]["id"]:
            yield event(host, "redis-back", "Redis restarted", row["at"])


def _takeovers(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    for previous, row in pairwise(rows):
        splits = _increase(previous.get("stats", {}), row.get("stats", {}), "takeovers")
        if splits > 0:
            text = plural(int(splits), "split taken over", "splits taken over")
            yield event(host, "takeover", text, row["at"])


def _backpressure(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    """Yield an event for each period in which a stream had to wait before sending files."""

    def has_waited(previous: Row, row: Row) -> bool:
        return _increase(previous, row, "waited") > 0

    for first, last in _periods(rows, has_waited):
        seconds = max(last["at"] - first["at"], 0.001)  # avoid dividing by zero
        share_waiting = _increase(first, last, "waited") / seconds
        shown_share = min(max(share_waiting, 0.01), 1)  # between 1% and 100%
        text = f"files held back {shown_share:.0%} of the time"
        yield event(host, "backpressure", text, first["at"], last["at"])


def _increase(earlier: Row, later: Row, counter: str) -> float:
    """Return how much a counter increased between two rows."""
    return float(later.get(counter, 0) - earlier.get(counter, 0))


def _periods(
    rows: Sequence[Row], condition: Callable[[Row, Row], bool]
) -> Iterator[tuple[Row, Row]]:
    """Yield the first and last row of each period in which a condition holds.

    The condition is tested on each pair of consecutive rows.
    """
    for holds, group in groupby(pairwise(rows), key=lambda pair: condition(*pair)):
        if holds:
            pairs = list(group)
            first_row, _ = pairs[0]
            _, last_row = pairs[-1]
            yield first_row, last_row


def of_digests(rows: Mapping[str, Sequence[Row]]) -> Iterator[Event]:
    """Yield an event whenever the replicas converge after differing for over DIVERGED_SECONDS.

    ``rows`` maps each host to its measurements.
    """
    digests: list[_Digest] = []
    stable_values: set[str] = set()
    for host, host_rows in rows.items():
        host_digests = _digests(host, host_rows)
        digests += host_digests
        stable_values |= _stable_values(host_digests)

    for agreement in _convergences(_agreements(digests), stable_values):
        for host in agreement.hosts:
            yield event(host, "alike", "identical digests", agreement.at)


def _agreements(digests: Iterable[_Digest]) -> Iterator[_Agreement]:
    """Yield each moment at which the latest digests of all hosts were equal, in order of time."""
    latest_by_host: dict[str, str] = {}
    for digest in sorted(digests):
        latest_by_host[digest.host] = digest.value
        if all(value == digest.value for value in latest_by_host.values()):
            yield _Agreement(digest.at, digest.value, hosts=list(latest_by_host))


def _convergences(
    agreements: Iterable[_Agreement], stable_values: set[str]
) -> Iterator[_Agreement]:
    """Yield the first agreement on a stable digest after each long period without an agreement."""
    have_diverged = False
    for previous, agreement in pairwise(agreements):
        if agreement.at - previous.at > DIVERGED_SECONDS:
            have_diverged = True

        if have_diverged and agreement.digest in stable_values:
            yield agreement
            have_diverged = False


def _digests(host: str, rows: Sequence[Row]) -> list[_Digest]:
    return [
        _Digest(row["at"], host, row["replica"]["digest"]) for row in rows if row.get("replica")
    ]


def _stable_values(digests: Sequence[_Digest]) -> set[str]:
    """Return the digests that a host had in two consecutive measurements, or in its final one.

    While workers are committing, the replicas' digests can match briefly by chance, so only a match
    on one of these values counts.
    """
    values = [digest.value for digest in digests]
    stable = {value for value, following in pairwise(values) if value == following}
    if values:
        stable.add(values[-1])
    return stable
