"""Deriving a run's events from its recorded rows and faults."""

from __future__ import annotations

from typing import Any

from faultline.cluster.runs import events
from faultline.cluster.runs.per_second import rows_since
from tests.support.records import fault_record


def events_of(*rows: dict[str, Any]) -> list[tuple[str, float, float | None, str]]:
    """Return the events of a host that recorded these rows, one per second."""
    found = events.of_rows(
        "h1", rows_since([{"at": at, **row} for at, row in enumerate(rows)], -5.0)
    )
    return [(one["kind"], one["at"], one["until"], one["text"]) for one in found]


def test_an_event_is_reported_when_a_worker_disappears_or_changes_its_pid() -> None:
    both, one = {"worker-0": 1, "worker-1": 2}, {"worker-0": 1}
    assert events_of({"workers": both}) == []
    assert events_of({"workers": both}, {"workers": one}, {"workers": {**both, "worker-1": 3}}) == [
        ("worker-gone", 1, None, "worker-1 went down"),
        ("worker-back", 2, None, "worker-1 started"),
    ]
    assert events_of({"workers": one}, {"workers": {"worker-0": 9}}) == [
        ("worker-back", 1, None, "worker-0 started")
    ]


def test_redis_outages_and_restarts_are_reported() -> None:
    first, second = {"redis": {"id": "a"}}, {"redis": {"id": "b"}}
    down = {"redis": None}
    assert events_of({}, first, down, down, first) == [
        ("redis-away", 2, 4, "Redis not responding"),
    ]
    assert events_of(first, down, second) == [
        ("redis-away", 1, 2, "Redis not responding"),
        ("redis-back", 2, None, "Redis restarted"),
    ]
    assert events_of(first, second) == [("redis-back", 1, None, "Redis restarted")]


def test_takeovers_are_reported_when_their_counter_increases() -> None:
    """The counter decreases if Redis rolls back to a checkpoint. A decrease is not reported."""
    taken = [{"stats": {"takeovers": count}} for count in (0, 2, 2, 1, 2)]
    assert events_of(*taken) == [
        ("takeover", 1, None, "2 splits taken over"),
        ("takeover", 4, None, "1 split taken over"),
    ]


def test_each_period_of_backpressure_is_one_event() -> None:
    waited = [{"waited": seconds} for seconds in (0, 0, 0.5, 1.5, 1.5, 1.7)]
    assert events_of(*waited) == [
        ("backpressure", 1, 3, "files held back 75% of the time"),
        ("backpressure", 4, 5, "files held back 20% of the time"),
    ]


def test_convergence_is_reported_only_if_the_replicas_differed_for_several_seconds() -> None:
    """Replicas differ briefly whenever a split is counted, which is not worth reporting."""
    digests = {"h1": "aabcdddddee", "h2": "aaccdefffee"}
    rows = {
        host: [
            {"at": at + 0.1, "replica": {"digest": digest}} for at, digest in enumerate(sequence)
        ]
        for host, sequence in digests.items()
    }
    found = [(one["host"], one["kind"], one["at"]) for one in events.of_digests(rows)]
    assert found == [("h1", "alike", 9.1), ("h2", "alike", 9.1)]
    assert list(events.of_digests({"h1": [{"at": 1}, {"at": 9, "replica": {}}]})) == []


def test_the_final_convergence_is_reported_even_if_the_digests_briefly_matched_earlier() -> None:
    rows = {
        host: [{"at": at, "replica": {"digest": digest}} for at, digest in enumerate(sequence)]
        for host, sequence in {"h1": "0abcde=fZ", "h2": "0vwxyz=gZ"}.items()
    }
    assert [one["at"] for one in events.of_digests(rows)] == [8, 8]


def test_a_gap_between_recorded_rows_is_reported_as_driver_downtime() -> None:
    """The time before the first row does not count as a gap."""
    rows = rows_since([{"at": 21.0}, {"at": 22.5}, {"at": 28.0}], 0.0)
    found = [(one["kind"], one["at"], one["until"]) for one in events.of_rows("h1", rows)]
    assert found == [("driver-away", 22.5, 28)]


def test_a_fault_lasts_until_it_is_healed_or_the_run_ends() -> None:
    """An instantaneous fault, such as a kill, has no end time."""
    fault = fault_record(0, 0, "slow-worker", id="x", target="worker-0", text="slow")
    spans = [(3.0, 9.0), (3.0, None), (3.0, 3.0)]
    found = [events.of_fault({**fault, "began": a, "ended": b}, 20.0) for a, b in spans]
    assert [(one["at"], one["until"]) for one in found] == [(3, 9), (3, 20), (3, None)]
    assert found[0]["text"] == "worker-0 slow"
    # The target is not added to a partition's description, which already names the hosts.
    cut = {"target": "x", "text": "no packets from h1", "began": 1.0, "ended": 2.0}
    assert events.of_fault({**fault, **cut}, 20.0)["text"] == "no packets from h1"
