"""What rows and faults tell of a run, on literal ones."""

from __future__ import annotations

from typing import Any

from faultline.runs import events
from faultline.runs.seconds import rows_since


def told(*rows: dict[str, Any]) -> list[tuple[str, float, float | None, str]]:
    """The events of one host that recorded these rows, a second after each other."""
    found = events.of_rows(
        "h1", rows_since([{"at": at, **row} for at, row in enumerate(rows)], -5.0)
    )
    return [(one["kind"], one["at"], one["until"], one["text"]) for one in found]


def test_workers_that_go_and_come() -> None:
    """Given a worker that is away for a row, and one that is another process in the next."""
    both, one = {"worker-0": 1, "worker-1": 2}, {"worker-0": 1}
    assert told({"workers": both}) == []
    assert told({"workers": both}, {"workers": one}, {"workers": {**both, "worker-1": 3}}) == [
        ("worker-gone", 1, None, "worker-1 went down"),
        ("worker-back", 2, None, "worker-1 started"),
    ]
    assert told({"workers": one}, {"workers": {"worker-0": 9}}) == [
        ("worker-back", 1, None, "worker-0 started")
    ]


def test_redis_that_is_away_and_another_one() -> None:
    first, second = {"redis": {"id": "a"}}, {"redis": {"id": "b"}}
    away = {"redis": None}
    assert told({}, first, away, away, first) == [
        ("redis-away", 2, 4, "Redis not responding"),
    ]
    assert told(first, away, second) == [
        ("redis-away", 1, 2, "Redis not responding"),
        ("redis-back", 2, None, "Redis restarted"),
    ]
    assert told(first, second) == [("redis-back", 1, None, "Redis restarted")]


def test_takeovers_and_backpressure() -> None:
    """Expect takeovers when they are first seen, not if a Redis has forgotten some; and each time
    in which injection was held back as one."""
    taken = [{"stats": {"takeovers": count}} for count in (0, 2, 2, 1, 2)]
    assert told(*taken) == [
        ("takeover", 1, None, "2 splits taken over"),
        ("takeover", 4, None, "1 split taken over"),
    ]
    waited = [{"waited": seconds} for seconds in (0, 0, 0.5, 1.5, 1.5, 1.7)]
    assert told(*waited) == [
        ("backpressure", 1, 3, "sending blocked for 1.5 s"),
        ("backpressure", 4, 5, "sending blocked for 0.2 s"),
    ]


def test_replicas_that_are_alike_again() -> None:
    """Expect it to be told after a while only: they differ whenever a split is counted."""
    digests = {"h1": "aabcdddddee", "h2": "aaccdefffee"}
    rows = {
        host: [{"at": at + 0.1, "replica": {"digest": digest}} for at, digest in enumerate(told)]
        for host, told in digests.items()
    }
    found = [(one["host"], one["kind"], one["at"]) for one in events.of_digests(rows)]
    assert found == [("h1", "alike", 9.1), ("h2", "alike", 9.1)]
    assert list(events.of_digests({"h1": [{"at": 1}, {"at": 9, "replica": {}}]})) == []


def test_equal_digests_by_chance_do_not_hide_the_end_of_a_difference() -> None:
    rows = {
        host: [{"at": at, "replica": {"digest": digest}} for at, digest in enumerate(told)]
        for host, told in {"h1": "0abcde=fZ", "h2": "0vwxyz=gZ"}.items()
    }
    assert [one["at"] for one in events.of_digests(rows)] == [8, 8]


def test_a_driver_that_was_away() -> None:
    """Expect a gap between two rows to be told, and not that the job took long to begin."""
    rows = rows_since([{"at": 21.0}, {"at": 22.5}, {"at": 28.0}], 0.0)
    found = [(one["kind"], one["at"], one["until"]) for one in events.of_rows("h1", rows)]
    assert found == [("driver-away", 22.5, 28)]


def test_faults() -> None:
    """Given a fault that has ended, one in force still, and one that was over at once. Expect the
    first to last as long as it did, the next until the run's end, and the last to be a moment."""
    fault = {"id": "x", "fault": "slow-worker", "host": "h2", "target": "worker-0", "text": "slow"}
    spans = [(3.0, 9.0), (3.0, None), (3.0, 3.0)]
    found = [events.of_fault({**fault, "began": a, "ended": b}, 20.0) for a, b in spans]
    assert [(one["at"], one["until"]) for one in found] == [(3, 9), (3, 20), (3, None)]
    assert found[0]["text"] == "worker-0 slow"
    # A partition says itself whom it concerns
    cut = {"target": "x", "text": "no packets from h1", "began": 1.0, "ended": 2.0}
    assert events.of_fault({**fault, **cut}, 20.0)["text"] == "no packets from h1"
