"""Measuring how long a stream's latency takes to recover from a fault."""

from __future__ import annotations

from typing import Any

from faultline.cluster.runs.events import Event, event
from faultline.cluster.runs.stream_recovery import format_recovery, recoveries


def table(*p99: float | None, oldest: dict[int, float] | None = None) -> list[dict[str, Any]]:
    """Return one row per second, with the given p99 latencies in milliseconds.

    ``oldest`` maps a second to the age of the oldest unfinished file at that time.
    """
    return [
        {"second": float(second), "p99_ms": one, "oldest": (oldest or {}).get(second, 0.0)}
        for second, one in enumerate(p99, 1)
    ]


def fault(host: str, kind: str, text: str, at: float, until: float | None = None) -> Event:
    return event(host, kind, text, at, until) | {"id": kind}


def test_the_recovery_time_includes_the_wait_for_a_takeover_after_a_worker_is_killed() -> None:
    """The latency looks normal until the files are taken over, three seconds after the kill."""
    rows = table(10, 12, 10, 10, 10, 3000, 10, 10, 10, oldest={4: 0.8, 5: 1.8})
    killed = fault("h2", "kill-worker", "worker-1 killed", 103.2)
    (found,) = recoveries(rows, [killed], 100.0)
    assert (found["before_ms"], found["peak_ms"]) == (10, 3000)
    assert round(found["seconds"], 1) == 2.8  # from the kill to the last slow row, at 6 s
    assert format_recovery(found) == (
        "h2 worker-1 killed: latency rose from 10 ms to 3,000 ms, recovered after 2.8 s"
    )


def test_the_recovery_time_is_zero_if_a_fault_barely_affects_latency() -> None:
    rows = table(10, 12, 14, 17, 10, 10)
    (found,) = recoveries(rows, [fault("h1", "kill-worker", "worker-1 killed", 3.0)], 0.0)
    assert found["seconds"] == 0.0
    assert format_recovery(found) == "h1 worker-1 killed: latency stayed normal (peak 17 ms)"


def test_a_fault_is_not_blamed_for_a_much_later_latency_spike() -> None:
    rows = table(14, 14, 14, 14, 14, 14, 309, 14, 14, 14)
    (found,) = recoveries(rows, [fault("h1", "kill-worker", "worker-1 killed", 3.0)], 0.0)
    assert format_recovery(found) == "h1 worker-1 killed: latency stayed normal (peak 14 ms)"


def test_an_immediate_recovery_is_reported_without_an_exact_time() -> None:
    """Latency is recorded once per second, so the report only says "within a second"."""
    rows = table(10, 10, 500, 500, 10, 10, 10)
    (found,) = recoveries(rows, [fault("h1", "slow-worker", "worker-0 limited", 2.0, 4.0)], 0.0)
    assert format_recovery(found).endswith("from 10 ms to 500 ms, recovered within a second")


def test_recovery_is_measured_from_the_end_of_a_fault_until_the_next_fault_starts() -> None:
    """Two hosts log the same partition. Later, a worker is slowed down until the stream ends."""
    rows = table(10, 10, 500, 10, 10, 10, 800, 20, 10, 10, 10, 90, 90)
    events = [
        fault("h1", "partition", "no packets from h3", 2.0, 5.5),
        fault("h3", "partition", "no packets from h1", 2.1, 6.0),
        event("h1", "takeover", "1 split taken over", 4.0),
        fault("h1", "slow-worker", "worker-0 limited", 11.0, 13.0),
    ]
    cut, slow = recoveries(rows, events, 0.0)
    assert cut["text"] == "h1 no packets from h3, h3 no packets from h1"
    assert (cut["at"], cut["until"], cut["peak_ms"], cut["seconds"]) == (2.0, 6.0, 800, 1.0)
    assert slow["seconds"] is None
    assert format_recovery(slow).endswith("no recovery observed")


def test_a_fault_is_ignored_if_it_precedes_the_first_measurement() -> None:
    rows = table(None, 10, 10)
    assert recoveries(rows, [fault("h1", "kill-worker", "worker-1 killed", 0.5)], 0.0) == []


def test_a_fault_is_listed_even_if_another_follows_within_the_same_second() -> None:
    events = [fault("h2", "kill-worker", "killed", 2.1), fault("h1", "partition", "cut", 2.8, 4.0)]
    killed, _ = recoveries(table(10, 10, 20, 500, 10, 10, 10), events, 0.0)
    assert (killed["text"], killed["peak_ms"], killed["seconds"]) == ("h2 killed", 20, None)


def test_repairs_are_not_treated_as_faults() -> None:
    repairs = [event("h1", kind, "copied", 4.5) for kind in ("repair", "read-repair", "adoption")]
    events = [fault("h1", "partition", "cut", 2.0, 4.0), *repairs]
    (cut,) = recoveries(table(10, 10, 500, 500, 500, 10, 10, 10), events, 0.0)
    assert cut["seconds"] == 1.0
