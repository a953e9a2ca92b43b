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

#: One measurement by a host. See `Sample` in wc/protocol/job_progress.py for its keys.
Row = dict[str, Any]
#: One row of samples.csv, by column. A value that was not measured is None.
TableRow = dict[str, float | None]
#: The number of values in each bucket. The key is the bucket's lower bound in microseconds, as in
#: an HdrHistogram with two significant digits. In a stored row, the key is a string.
Histogram = Mapping[Any, int]

COUNTERS = ("due", "injected", "committed", "shed", "bytes")
#: The percentiles reported for end-to-end latency. The stages in PARTS only report p99.
PERCENTILES = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "p99.9": 99.9, "max": 100.0}
PARTS = ("injection", "queueing", "processing")
#: The window for measuring throughput, since a worker may count less than one split per second.
SPEED_SECONDS = 10.0
#: The index of a host's first real measurement. The row before it has the counters' initial values.
_FIRST_MEASUREMENT = 1


def rows_since(rows: Iterable[Row], start: float) -> list[Row]:
    """Return the measurements that a host recorded after the Unix timestamp ``start``.

    The result begins with an extra row that holds the counters' initial values.
    """
    rows = sorted(rows, key=lambda row: float(row["at"]))  # a clock may have been set back
    earlier = [row for row in rows if row["at"] <= start]
    later = [row for row in rows if row["at"] > start]

    last_before_start = earlier[-1] if earlier else {}
    initial_row = last_before_start | {"at": start, "latency": {}}
    return [initial_row, *later]


def inputs_left(rows: Mapping[str, Sequence[Row]], at: float) -> int:
    """Return a lower bound on the number of inputs still to be counted at a given time.

    Each host's progress is read from the measurements just before and just after that time, and the
    higher value is used. Both are needed because the job may finish, or Redis may lose counts,
    between two measurements.
    """
    total = 0
    for host_rows in rows.values():
        neighbors = _rows_around(host_rows, at)
        finished = max(row.get("committed", 0) + row.get("shed", 0) for row in neighbors)
        due_in_total = host_rows[-1].get("due", 0)
        total += max(0, due_in_total - finished)
    return total


def _rows_around(rows: Sequence[Row], at: float) -> Sequence[Row]:
    """Return the rows just before and after a time, or the nearest two if it is out of range."""
    for earlier, later in pairwise(rows):
        if at < later["at"]:
            return [earlier, later]
    return rows[-2:]


class _HostSeries:
    """One host's measurements (see `rows_since`), with methods to look them up by time."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self._rows = rows
        self._times = [row["at"] for row in rows]

    def counter(self, name: str, at: float) -> float:
        """Return how much a counter has increased since the start of the run."""
        initial_value = float(self._rows[0].get(name, 0))
        return self._interpolate(name, at, lambda row: row) - initial_value

    def applied_splits(self, at: float) -> dict[str, float]:
        """Return how many splits this host's replica had applied at the given time.

        The result is broken down by the host that queued the splits. It is empty if this host has
        no replica.
        """
        origins = _applied_by_origin(self._rows[-1])
        return {origin: self._interpolate(origin, at, _applied_by_origin) for origin in origins}

    def _interpolate(
        self, name: str, at: float, counters_of: Callable[[Row], Mapping[str, float]]
    ) -> float:
        """Estimate a counter's value at a given time from the measurements on either side of it.

        ``counters_of`` returns the part of a row that contains the counter.
        """
        later_index = self._index_of_next_measurement(at)
        earlier = self._rows[later_index - 1]
        later = self._rows[later_index]
        if at >= later["at"]:  # do not extrapolate beyond the last measurement
            fraction = 1.0
        else:
            fraction = (at - earlier["at"]) / (later["at"] - earlier["at"])

        earlier_value = counters_of(earlier).get(name, 0)
        later_value = counters_of(later).get(name, 0)
        return float(earlier_value + fraction * (later_value - earlier_value))

    def _index_of_next_measurement(self, at: float) -> int:
        """Return the index of the first measurement at or after a time, or else of the last one."""
        index = bisect_left(self._times, at, lo=_FIRST_MEASUREMENT)
        return min(index, len(self._rows) - 1)

    def latest(self, at: float) -> Row:
        """Return the most recent row as of the given time, or else the first measurement.

        Rounding up to the next row would make a change appear before the event that caused it.
        """
        index = bisect_right(self._times, at) - 1
        return self._rows[max(_FIRST_MEASUREMENT, index)]

    def worker_speeds(self, at: float) -> dict[str, float | None]:
        """Return each worker's median throughput around the given time. See `_median_speed`."""
        first = self._rows_recorded_by(at - SPEED_SECONDS / 2)
        end = self._rows_recorded_by(at + SPEED_SECONDS / 2)
        rows = self._rows[first:end]

        workers = self._rows[-1].get("work", ())  # a solution does not measure this
        return {worker: _median_speed(worker, rows) for worker in workers}

    def latencies(self, since: float, until: float, stage: str) -> list[Histogram]:
        """Return the latency histograms of one stage that were recorded between two times."""
        first = max(_FIRST_MEASUREMENT, self._rows_recorded_by(since))
        end = self._rows_recorded_by(until)
        return [row.get("latency", {}).get(stage, {}) for row in self._rows[first:end]]

    def _rows_recorded_by(self, at: float) -> int:
        """Return how many rows had been recorded by the given time, with a tolerance of 0.5 s."""
        return bisect_right(self._times, at + 0.5)


def _applied_by_origin(row: Row) -> dict[str, int]:
    applied: dict[str, int] = row.get("replica", {}).get("applied", {})
    return applied


def _median_speed(worker: str, rows: Sequence[Row]) -> float | None:
    """Return a worker's median throughput while it was busy, in bytes per second.

    The result is None if the worker was idle throughout.
    """
    totals = [row.get("work", {}).get(worker, (0, 0)) for row in rows]
    speeds = []
    for (old_bytes, old_seconds), (new_bytes, new_seconds) in pairwise(totals):
        if new_seconds > old_seconds:
            speeds.append((new_bytes - old_bytes) / (new_seconds - old_seconds))
    return median(speeds) if speeds else None


def per_second_table(rows: Mapping[str, Sequence[Row]]) -> list[TableRow]:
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
    # A host that measured nothing only has the row with its initial values.
    hosts = {name: _HostSeries(series) for name, series in rows.items() if len(series) > 1}
    if not hosts:
        return []

    start = min(rows[name][0]["at"] for name in hosts)
    length = max(rows[name][-1]["at"] for name in hosts) - start
    whole_seconds = [float(second) for second in range(1, round(length))]

    table = []
    previous_at = start
    previous_totals = dict.fromkeys(COUNTERS, 0.0)
    for second in [*whole_seconds, length]:
        at = start + second
        totals = _counter_totals(hosts, at)
        table.append(
            {
                "second": second,
                **_flow_columns(previous_totals, totals, seconds=at - previous_at),
                **_process_columns(hosts, at),
                **_stage_latency_columns(hosts, previous_at, at),
                **_missing_split_columns(hosts, at),
                **_redis_memory_columns(hosts, at),
                **_worker_speed_columns(hosts, at),
            }
        )
        previous_at = at
        previous_totals = totals
    return table


def _counter_totals(hosts: Mapping[str, _HostSeries], at: float) -> dict[str, float]:
    return {name: sum(host.counter(name, at) for host in hosts.values()) for name in COUNTERS}


def _flow_columns(
    previous_totals: Mapping[str, float], totals: Mapping[str, float], seconds: float
) -> TableRow:
    """Return the rates during an interval, and the backlog at the end of it."""

    def rate(counter: str) -> float:
        # Counters can go backward when a replica loses data, so clamp the rates at zero.
        return max(0.0, totals[counter] - previous_totals[counter]) / seconds

    return {
        "in": rate("injected"),
        "out": rate("committed"),
        "shed": rate("shed"),
        "bytes": rate("bytes"),
        "lag": totals["due"] - totals["committed"] - totals["shed"],
    }


def _process_columns(hosts: Mapping[str, _HostSeries], at: float) -> TableRow:
    """Return the oldest input's age, the number of workers, and the processes' memory usage."""
    latest_rows = [host.latest(at) for host in hosts.values()]
    memory_usages = [row.get("memory", {}) for row in latest_rows]

    oldest_input_age = max(row.get("oldest") or 0.0 for row in latest_rows)
    return {
        "oldest": oldest_input_age,
        "workers": sum(len(row.get("workers", ())) for row in latest_rows),
        "driver_memory": sum(usage.get("driver", 0) for usage in memory_usages),
        "workers_memory": sum(usage.get("workers", 0) for usage in memory_usages),
    }


def _stage_latency_columns(
    hosts: Mapping[str, _HostSeries], since: float, until: float
) -> TableRow:
    """Return the percentiles of the total latency during an interval, and each stage's p99."""

    def histogram_of(stage: str) -> Histogram:
        histograms = []
        for host in hosts.values():
            histograms += host.latencies(since, until, stage)
        return merge_histograms(histograms)

    columns = latency_columns(histogram_of("total"))
    for stage in PARTS:
        columns[f"{stage}_p99_ms"] = percentile(histogram_of(stage), 99.0)
    return columns


def _missing_split_columns(hosts: Mapping[str, _HostSeries], at: float) -> TableRow:
    """Return how many splits each replica is missing compared with the most complete replica."""
    applied_by_host = {name: host.applied_splits(at) for name, host in hosts.items()}

    def most_applied(origin: str) -> float:
        return max(applied.get(origin, 0) for applied in applied_by_host.values())

    columns: TableRow = {}
    for name, applied in applied_by_host.items():
        has_replica = bool(applied)
        missing = sum(most_applied(origin) - splits for origin, splits in applied.items())
        columns[f"lacks_{name}"] = round(missing) if has_replica else None
    return columns


def _redis_memory_columns(hosts: Mapping[str, _HostSeries], at: float) -> TableRow:
    columns: TableRow = {}
    for name, host in hosts.items():
        redis = host.latest(at).get("redis") or {}
        columns[f"redis_{name}"] = redis.get("memory")
    return columns


def _worker_speed_columns(hosts: Mapping[str, _HostSeries], at: float) -> TableRow:
    columns: TableRow = {}
    for name, host in hosts.items():
        for worker, speed in host.worker_speeds(at).items():
            columns[f"speed_{name}/{worker}"] = speed
    return columns


def merge_histograms(histograms: Iterable[Histogram]) -> Counter[str]:
    total: Counter[str] = Counter()
    for histogram in histograms:
        total.update(histogram)
    return total


def percentile(histogram: Histogram, share: float) -> float | None:
    """Return a latency percentile in milliseconds, or None if the histogram is empty."""
    return percentiles(histogram, [share])[0]


def percentiles(histogram: Histogram, shares: Iterable[float]) -> list[float | None]:
    """Return several latency percentiles in milliseconds. ``shares`` are between 0 and 100.

    This gives the same results as HdrHistogram, ten times faster.
    """
    if not histogram:
        return [None for _ in shares]

    buckets = sorted((int(microseconds), count) for microseconds, count in histogram.items())
    cumulative_counts = list(accumulate(count for _, count in buckets))
    total_count = cumulative_counts[-1]

    milliseconds: list[float | None] = []
    for share in shares:
        rank = max(1, int(share / 100 * total_count + 0.5))  # unlike round(), halves go up
        microseconds, _ = buckets[bisect_left(cumulative_counts, rank)]
        milliseconds.append(microseconds / 1000)
    return milliseconds


def latency_columns(histogram: Histogram) -> TableRow:
    """Return the latency columns of samples.csv, such as "p99_ms"."""
    values = percentiles(histogram, PERCENTILES.values())
    return {f"{name}_ms": value for name, value in zip(PERCENTILES, values, strict=True)}


def csv_text(table: Sequence[Mapping[str, float | None]]) -> str:
    """Format a table as CSV with a header. Values that were not measured are left blank."""
    if not table:
        return ""

    lines = [",".join(table[0].keys())]
    for row in table:
        cells = ["" if value is None else f"{value:.10g}" for value in row.values()]
        lines.append(",".join(cells))
    return "\n".join(lines) + "\n"
