"""Rows of hosts into seconds of a run: on literal rows, and against HdrHistogram."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from faultline.runs.seconds import left, merged, percentile, rows_since, seconds
from tests.runs.streams import RANGE, bucket


def row(at: float, committed: int, **more: Any) -> dict[str, Any]:
    counters = {"due": 10, "injected": 10, "committed": committed, "bytes": 100 * committed}
    return {"at": 1000.0 + at, **counters, **more}


def column(name: str, *hosts: list[dict[str, Any]], start: float = 1000.0) -> list[float | None]:
    table = seconds({f"h{n}": rows_since(rows, start) for n, rows in enumerate(hosts, 1)})
    return [line[name] for line in table]


def test_counters_into_rates() -> None:
    """Given two hosts that count 4 a second, and 2 a second for 2 s. Expect the sum of both."""
    one, two = [row(1, 4), row(2, 8), row(3, 12)], [row(1, 2), row(2, 4)]
    assert column("second", one, two) == [1, 2, 3]
    assert column("out", one, two) == [6, 6, 4]
    assert column("bytes", one, two) == [600, 600, 400]
    assert column("lag", one, two) == [14, 8, 4]


def test_a_gap_has_its_mean_rate() -> None:
    # Given nothing recorded from 1 s to 4 s, and half of the seconds' ends between two rows
    assert column("out", [row(1, 3), row(4, 9)]) == [3, 2, 2, 2]
    assert column("out", [row(0.5, 2), row(1.5, 6), row(2, 6)]) == [4, 2]


@pytest.mark.parametrize(("length", "ends"), [(0.3, [0.3]), (1.4, [1.4]), (1.6, [1, 1.6])])
def test_a_short_run(length: float, ends: list[float]) -> None:
    """Expect rows of about a second, and the mean over all of it to be right."""
    assert column("second", [row(length, 6)]) == pytest.approx(ends)
    assert column("out", [row(length, 6)]) == pytest.approx([6 / length] * len(ends))


def test_a_revised_job_begins_anew() -> None:
    """Given a job that had ended long before its files were revised. Expect what was counted since,
    from then on."""
    rows = [row(1, 4), row(2, 10), row(5001, 13), row(5002, 14)]
    assert column("out", rows, start=6000.0) == [3, 1]


def test_what_a_replica_has_lost_is_no_negative_rate() -> None:
    assert column("out", [row(1, 8), row(2, 2), row(3, 8)]) == [8, 0, 6]


def test_what_nobody_measured() -> None:
    """Given a Redis that is away for a moment, a host without rows, and rows that lack keys."""
    redis = [{"id": "a", "memory": 5}, None, {"id": "b", "memory": 3}]
    rows = [row(at, at, redis=one) for at, one in enumerate(redis, 1)]
    assert column("redis_h1", rows, []) == [5, None, 3]
    assert column("p99_ms", rows) == [None] * 3
    assert column("workers", [{"at": 1001.0}]) == [0]
    assert seconds({"h1": rows_since([], 1000.0)}) == []


def test_a_change_is_not_shown_before_its_second() -> None:
    """Given a worker that dies at 2.1 s, and rows 0.4 s after each full second. Expect it to be
    there until 2 s, and gone in the second after."""
    rows = [row(at + 0.4, 0, workers=dict.fromkeys(range(2 if at < 2 else 1))) for at in range(5)]
    assert column("workers", rows) == [2, 2, 1, 1]


def test_what_was_left_when_a_fault_came() -> None:
    """Given two hosts with ten inputs each, of which one loses what it had counted. Expect neither
    what was counted until the next row, nor what was lost later, to be left."""
    one, two = [row(1, 2), row(2, 6), row(3, 10)], [row(1, 10), row(2, 5), row(3, 10)]
    rows = {name: rows_since(own, 1000.0) for name, own in (("h1", one), ("h2", two))}
    assert [left(rows, 1000 + at) for at in (-5, 0.5, 1.5, 2.5, 4)] == [8, 8, 4, 0, 0]


def test_what_replicas_lack() -> None:
    """Given a replica that is cut off for a second, with splits of its own, and a host that has
    none. Expect each to lack what the others have, at that moment."""

    def has(at: float, one: int, two: int) -> dict[str, Any]:
        return row(at, 0, replica={"applied": {"h1": one, "h2": two}})

    first, second = [has(1, 4, 2), has(2, 8, 2), has(3, 8, 6)], [has(1, 4, 2), has(3, 8, 6)]
    cut = [has(1, 4, 2), has(2, 4, 5), has(3, 8, 6)]
    assert column("lacks_h1", first, second, cut) == [0, 3, 0]
    assert column("lacks_h2", first, second, cut) == [0, 3, 0]
    assert column("lacks_h3", first, second, cut) == [0, 4, 0]
    assert column("lacks_h2", first, [row(3, 1)]) == [None] * 3


def test_latencies_are_those_of_all_hosts() -> None:
    rows = [
        [row(1, 1, latency={"total": {"1504": 3}}), row(2, 1, latency={"total": {"800": 1}})],
        [row(1.02, 1, latency={"total": {"2000000": 1}, "queueing": {"96": 1}})],
    ]
    assert column("p50_ms", *rows) == [1.504, 0.8]
    assert column("max_ms", *rows) == [2000, 0.8]
    assert column("queueing_p99_ms", *rows) == [0.096, None]


def test_percentiles_are_those_of_an_hdrhistogram() -> None:
    """Given latencies recorded in parts, rounded as recorders do. Expect each percentile of the
    merged parts to be the one that an HdrHistogram of all values tells."""
    chance = random.Random(3)
    RANGE.reset()
    parts = []
    for _ in range(20):
        values = [int(chance.lognormvariate(9, 2)) + 1 for _ in range(chance.randrange(1, 300))]
        parts.append(Counter(map(bucket, values)))
        for value in values:
            RANGE.record_value(value)
    whole = merged(parts)
    assert sum(whole.values()) == RANGE.get_total_count()
    for share in (1, 50, 90, 99, 99.9, 100):
        told = RANGE.get_lowest_equivalent_value(RANGE.get_value_at_percentile(share))
        assert percentile(whole, share) == told / 1000
    RANGE.reset()
