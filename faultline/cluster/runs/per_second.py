"""Combine the hosts' measurements into a second-by-second table for a run.

Counters are cumulative from the start of the job, and are interpolated between measurements. If
some measurements are missing, the table simply shows the average rate over the gap.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate, pairwise
from statistics import median
from typing import Any

Row = dict[str, Any]
#: The number of values in each bucket. The key is the bucket's lower bound in microseconds, as in
#: an HdrHistogram with two significant digits.
Histogram = Mapping[str, int]

COUNTERS = ("due", "injected", "committed", "shed", "bytes")
#: The percentiles reported for end-to-end latency. The stages in PARTS only report p99.
PERCENTILES = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "p99.9": 99.9, "max": 100.0}
PARTS = ("injection", "queueing", "processing")
#: The window for measuring throughput, since a worker may count less than one split per second.
SPEED_SECONDS = 10.0


def rows_since(rows: Iterable[Row], start: float) -> list[Row]:
    """Return the measurements that a host recorded after the Unix timestamp ``start``.

    The result begins with an extra row that holds the counters' initial values.
    """
    rows = sorted(rows, key=lambda row: float(row["at"]))  # a clock may have been set back
    before = [{}, *(row for row in rows if row["at"] <= start)][-1]
    return [before | {"at": start, "latency": {}}, *(row for row in rows if row["at"] > start)]


def left(rows: Mapping[str, Sequence[Row]], at: float) -> int:
    """Return a lower bound on the number of inputs still to be counted at a given time.

    Each host's progress is read from the measurements just before and just after that time, and the
    higher value is used. Both are needed because the job may finish, or Redis may lose counts,
    between two measurements.
    """
    total = 0
    for host_rows in rows.values():
        times = [row["at"] for row in host_rows[1:-1]]
        before = bisect_right(times, at)
        near = (row for row in host_rows[before : before + 2])
        settled = max(row.get("committed", 0) + row.get("shed", 0) for row in near)
        total += max(0, host_rows[-1].get("due", 0) - settled)
    return total


class _Host:
    """One host's measurements (see `rows_since`), with methods to look them up by time."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self._rows = rows
        self._times = [row["at"] for row in rows]

    def counter(self, key: str, at: float) -> float:
        """Return how much a counter has increased since the start of the run."""
        return self._value(key, at) - float(self._rows[0].get(key, 0))

    def applied(self, at: float) -> dict[str, float]:
        """Return how many splits this host's replica had applied at the given time.

        The result is broken down by the host that queued the splits. It is empty if this host has
        no replica.
        """

        def splits(row: Row) -> dict[str, int]:
            return row.get("replica", {}).get("applied", {})  # type: ignore[no-any-return]

        return {origin: self._value(origin, at, splits) for origin in splits(self._rows[-1])}

    def _value(self, key: str, at: float, within: Callable[[Row], Row] = lambda row: row) -> float:
        index = min(bisect_left(self._times, at, lo=1), len(self._rows) - 1)
        before, row = self._rows[index - 1], self._rows[index]
        share = 1.0 if at >= row["at"] else (at - before["at"]) / (row["at"] - before["at"])
        first, last = within(before).get(key, 0), within(row).get(key, 0)
        return float(first + share * (last - first))

    def until(self, at: float) -> int:
        """Return how many rows had been recorded by the given time, with a tolerance of 0.5 s."""
        return bisect_right(self._times, at + 0.5)

    def latest(self, at: float) -> Row:
        """Return the most recent row as of the given time, or the first row if there was none yet.

        Rounding up to the next row would make a change appear before the event that caused it.
        """
        return self._rows[max(1, bisect_right(self._times, at) - 1)]

    def speeds(self, at: float) -> dict[str, float | None]:
        """Return each worker's median throughput around the given time.

        Throughput is in bytes per second and excludes idle time.
        """
        rows = self._rows[self.until(at - SPEED_SECONDS / 2) : self.until(at + SPEED_SECONDS / 2)]
        speeds = {}
        for name in self._rows[-1].get("work", ()):
            work = pairwise(row.get("work", {}).get(name, (0, 0)) for row in rows)
            each = [(b[0] - a[0]) / (b[1] - a[1]) for a, b in work if b[1] > a[1]]
            speeds[name] = median(each) if each else None
        return speeds

    def latencies(self, after: float, at: float, part: str) -> Iterable[Histogram]:
        rows = self._rows[max(1, self.until(after)) : self.until(at)]
        return (row.get("latency", {}).get(part, {}) for row in rows)


def seconds(rows: Mapping[str, Sequence[Row]]) -> list[dict[str, float | None]]:
    """Build the samples.csv table, with one row per second, from each host's `rows_since`.

    - "second": the end of the interval, relative to the start of the run. The last interval may be
      up to half a second longer or shorter.
    - "in", "out", "shed" and "bytes": rates per second.
    - "lag" and "oldest": the number of waiting inputs, and the oldest input's age in seconds.
    - "redis_HOST" and "*_memory": memory usage in bytes.
    - "lacks_HOST": the number of splits missing from that replica.
    - "speed_HOST/WORKER": the worker's throughput while busy, in bytes per second.

    Values that were not measured are None.
    """
    hosts = {name: _Host(host_rows) for name, host_rows in rows.items() if len(host_rows) > 1}
    if not hosts:
        return []
    start = min(rows[name][0]["at"] for name in hosts)
    length = max(rows[name][-1]["at"] for name in hosts) - start
    table, after, before = [], start, dict.fromkeys(COUNTERS, 0.0)
    for second in [*map(float, range(1, max(1, round(length)))), length]:
        at = start + second
        total = {key: sum(host.counter(key, at) for host in hosts.values()) for key in COUNTERS}
        # Counters can go backward when a replica loses data, so clamp the rates at zero.
        rate = {key: max(0.0, total[key] - before[key]) / (at - after) for key in COUNTERS}
        latest = {name: host.latest(at) for name, host in hosts.items()}
        memory = [one.get("memory", {}) for one in latest.values()]
        latency = {
            part: merged(h for host in hosts.values() for h in host.latencies(after, at, part))
            for part in ("total", *PARTS)
        }
        row = {
            "second": second,
            "in": rate["injected"],
            "out": rate["committed"],
            "shed": rate["shed"],
            "bytes": rate["bytes"],
            "lag": total["due"] - total["committed"] - total["shed"],
            "oldest": max(one.get("oldest") or 0.0 for one in latest.values()),
            "workers": sum(len(one.get("workers", ())) for one in latest.values()),
            "driver_memory": sum(one.get("driver", 0) for one in memory),
            "workers_memory": sum(one.get("workers", 0) for one in memory),
            **latency_columns(latency["total"]),
            **{f"{part}_p99_ms": percentile(latency[part], 99.0) for part in PARTS},
            **_missing_splits({name: host.applied(at) for name, host in hosts.items()}),
            **{f"redis_{n}": (r.get("redis") or {}).get("memory") for n, r in latest.items()},
        }
        for name, host in hosts.items():
            row |= {f"speed_{name}/{worker}": speed for worker, speed in host.speeds(at).items()}
        table.append(row)
        after, before = at, total
    return table


def _missing_splits(applied: Mapping[str, Mapping[str, float]]) -> dict[str, float | None]:
    """Return how many splits each replica is missing compared with the most complete replica."""
    origins = {origin for splits in applied.values() for origin in splits}
    maximum = {o: max(splits.get(o, 0) for splits in applied.values()) for o in origins}
    return {
        f"lacks_{name}": round(sum(maximum[o] - splits[o] for o in splits)) if splits else None
        for name, splits in applied.items()
    }


def merged(histograms: Iterable[Histogram]) -> Counter[str]:
    whole: Counter[str] = Counter()
    for histogram in histograms:
        whole.update(histogram)
    return whole


def percentile(histogram: Histogram, share: float) -> float | None:
    """Return a latency percentile in milliseconds, or None if the histogram is empty."""
    return percentiles(histogram, [share])[0]


def percentiles(histogram: Histogram, shares: Iterable[float]) -> list[float | None]:
    """Return several percentiles, giving the same results as HdrHistogram ten times faster."""
    if not histogram:
        return [None for _ in shares]
    counts = sorted((int(value), count) for value, count in histogram.items())
    until = list(accumulate(count for _, count in counts))
    ranks = (max(1, int(share / 100 * until[-1] + 0.5)) for share in shares)
    return [counts[bisect_left(until, rank)][0] / 1000 for rank in ranks]


def latency_columns(histogram: Histogram) -> dict[str, float | None]:
    """Return the latency columns of samples.csv, such as "p99_ms"."""
    values = percentiles(histogram, PERCENTILES.values())
    return {f"{name}_ms": value for name, value in zip(PERCENTILES, values, strict=True)}


def csv_text(table: Sequence[Mapping[str, float | None]]) -> str:
    lines = [",".join(table[0])] if table else []
    for row in table:
        lines.append(",".join("" if value is None else f"{value:.10g}" for value in row.values()))
    return "".join(f"{line}\n" for line in lines)
