"""Combining the hosts' recorded rows into one row for each second of a run."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from faultline.cluster.runs.per_second import (
    inputs_left,
    merge_histograms,
    per_second_table,
    percentile,
    rows_since,
)
from tests.cluster.runs.streams import RANGE, bucket


def row(at: float, committed: int, **more: Any) -> dict[str, Any]:
    counters = {"due": 10, "injected": 10, "committed": committed, "bytes": 100 * committed}
    return {"at": 1000.0 + at, **counters, **more}


def column(name: str, *hosts: list[dict[str, Any]], start: float = 1000.0) -> list[float | None]:
    table = per_second_table({f"h{n}": rows_since(rows, start) for n, rows in enumerate(hosts, 1)})
    return [line[name] for line in table]


def test_rates_are_summed_over_all_hosts() -> None:
    one, two = [row(1, 4), row(2, 8), row(3, 12)], [row(1, 2), row(2, 4)]
    assert column("second", one, two) == [1, 2, 3]
    assert column("out", one, two) == [6, 6, 4]
    assert column("bytes", one, two) == [600, 600, 400]
    assert column("lag", one, two) == [14, 8, 4]


def test_the_rate_is_interpolated_between_rows() -> None:
    assert column("out", [row(1, 3), row(4, 9)]) == [3, 2, 2, 2]
    assert column("out", [row(0.5, 2), row(1.5, 6), row(2, 6)]) == [4, 2]


@pytest.mark.parametrize(("length", "ends"), [(0.3, [0.3]), (1.4, [1.4]), (1.6, [1, 1.6])])
def test_a_short_run_is_divided_into_intervals_of_about_one_second(length, ends):
    assert column("second", [row(length, 6)]) == pytest.approx(ends)
    assert column("out", [row(length, 6)]) == pytest.approx([6 / length] * len(ends))


def test_the_rate_excludes_work_done_before_the_job_was_revised() -> None:
    rows = [row(1, 4), row(2, 10), row(5001, 13), row(5002, 14)]
    assert column("out", rows, start=6000.0) == [3, 1]


def test_lost_splits_do_not_make_the_rate_negative() -> None:
    assert column("out", [row(1, 8), row(2, 2), row(3, 8)]) == [8, 0, 6]


def test_missing_measurements_are_tolerated() -> None:
    """Redis is briefly down, one host has no rows, and some rows lack keys."""
    redis = [{"id": "a", "memory": 5}, None, {"id": "b", "memory": 3}]
    rows = [row(at, at, redis=one) for at, one in enumerate(redis, 1)]
    assert column("redis_h1", rows, []) == [5, None, 3]
    assert column("p99_ms", rows) == [None] * 3
    assert column("workers", [{"at": 1001.0}]) == [0]
    assert per_second_table({"h1": rows_since([], 1000.0)}) == []


def test_the_worker_count_does_not_drop_before_a_worker_dies() -> None:
    """A worker dies at 2.1 s, and rows are recorded 0.4 s after each full second."""
    rows = [row(at + 0.4, 0, workers=dict.fromkeys(range(2 if at < 2 else 1))) for at in range(5)]
    assert column("workers", rows) == [2, 2, 1, 1]


def test_the_remaining_work_is_never_overestimated() -> None:
    """An input is treated as done if the previous or the next row shows that it was counted."""
    one, two = [row(1, 2), row(2, 6), row(3, 10)], [row(1, 10), row(2, 5), row(3, 10)]
    rows = {name: rows_since(own, 1000.0) for name, own in (("h1", one), ("h2", two))}
    assert [inputs_left(rows, 1000 + at) for at in (-5, 0.5, 1.5, 2.5, 4)] == [8, 8, 4, 0, 0]


def test_missing_splits_are_counted_by_comparing_the_replicas() -> None:
    """h3 is cut off for a second. In the last assertion, h2 has no replica at all."""

    def has(at: float, one: int, two: int) -> dict[str, Any]:
        return row(at, 0, replica={"applied": {"h1": one, "h2": two}})

    first, second = [has(1, 4, 2), has(2, 8, 2), has(3, 8, 6)], [has(1, 4, 2), has(3, 8, 6)]
    cut = [has(1, 4, 2), has(2, 4, 5), has(3, 8, 6)]
    assert column("lacks_h1", first, second, cut) == [0, 3, 0]
    assert column("lacks_h2", first, second, cut) == [0, 3, 0]
    assert column("lacks_h3", first, second, cut) == [0, 4, 0]
    assert column("lacks_h2", first, [row(3, 1)]) == [None] * 3


def test_latencies_are_merged_across_hosts() -> None:
    rows = [
        [row(1, 1, latency={"total": {"1504": 3}}), row(2, 1, latency={"total": {"800": 1}})],
        [row(1.02, 1, latency={"total": {"2000000": 1}, "queueing": {"96": 1}})],
    ]
    assert column("p50_ms", *rows) == [1.504, 0.8]
    assert column("max_ms", *rows) == [2000, 0.8]
    assert column("queueing_p99_ms", *rows) == [0.096, None]


def test_percentiles_of_merged_histograms_match_hdrhistogram() -> None:
    chance = random.Random(3)
    RANGE.reset()
    parts = []
    for _ in range(20):
        values = [int(chance.lognormvariate(9, 2)) + 1 for _ in range(chance.randrange(1, 300))]
        parts.append(Counter(map(bucket, values)))
        for value in values:
            RANGE.record_value(value)
    whole = merge_histograms(parts)
    assert sum(whole.values()) == RANGE.get_total_count()
    for share in (1, 50, 90, 99, 99.9, 100):
        expected = RANGE.get_lowest_equivalent_value(RANGE.get_value_at_percentile(share))
        assert percentile(whole, share) == expected / 1000
    RANGE.reset()
