"""The status that the dashboard sends to its page: that of `fab status`, plus data for charts."""

from __future__ import annotations

import time
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple, TypedDict

from faultline.cluster.observe.cluster_status import Status, reader_of
from faultline.cluster.observe.snapshots import Snapshot
from faultline.cluster.observe.timeline.timeline_chart import colour
from faultline.cluster.runs.per_second import merge_histograms, percentiles
from faultline.dashboard.elections import RaftSummary
from faultline.dashboard.frequent_words import JobId, WordList
from faultline.dashboard.page_summary import PageSummary
from provision.agent.history import FaultEntry

#: How many seconds of activity to show for each worker.
LANE_SECONDS = 15
#: Rates are averaged over at least this many seconds, however close together two points are.
MIN_RATE_SECONDS = 0.1


class FaultBand(FaultEntry):
    """A recent fault as its host recorded it, and the colour of its band in a chart."""

    host: str
    colour: str


class ChartPoint(TypedDict):
    """The values of the dashboard's charts at one moment."""

    #: The Unix time.
    at: float
    #: The name of the latest job, and when it was created.
    job: str | None
    created: float | None
    #: How many splits each reachable replica has applied.
    applied: dict[str, int]
    #: The number of splits counted per second since the previous point, or None if it is unknown.
    rate: float | None
    #: How many splits the replicas have between them. Repairs do not inflate this number.
    counted: int
    #: Percentiles of the latency over the last second, in milliseconds.
    p50: float | None
    p99: float | None
    #: How many splits each reachable replica is missing.
    missing: dict[str, int]


class LaneBar(NamedTuple):
    """A batch of splits that a worker has counted. The times are Unix times."""

    start: float
    end: float
    splits: int


class DashboardStatus(Status):
    """The cluster's status, with everything else that the page shows."""

    summary: PageSummary
    #: How many seconds ago each host sent its snapshot.
    ages: dict[str, float]
    #: The word that is counted on each replica, or None until the job's words are known.
    word: str | None
    #: The hosts whose state is unknown, because the dashboard has only just started.
    pending: list[str]
    #: The current Unix time.
    at: float
    #: The newest chart point.
    figures: ChartPoint
    #: The most recent log lines.
    log: list[str]
    #: The leader and the elections, or None without Raft.
    raft: RaftSummary | None
    #: The job's most frequent words according to one replica, or None.
    top: WordList | None
    #: The count of `word` in each replica's row of splits, or None if that is not known yet.
    #: Map-reduce jobs have no counts.
    counts: dict[str, int | None]
    #: Each worker's recent activity.
    lanes: dict[str, list[LaneBar]]
    #: The recent faults.
    bands: list[FaultBand]


def chart_point(
    status: Status,
    job_id: JobId | None,
    snapshots: Iterable[Snapshot],
    late_hosts: Container[str],
    previous: ChartPoint | None,
) -> ChartPoint:
    """Return the chart point that follows ``previous``.

    The point only has a rate if the job is still the same, and some replica's figures are fresh.
    Figures that come from one of the ``late_hosts`` are not.
    """
    job = status["job"]
    replicas = status["replicas"]
    reachable = [name for name, replica in replicas.items() if replica["reachable"]]
    latencies = merge_histograms(_latency_histogram(snapshot) for snapshot in snapshots)
    p50, p99 = percentiles(latencies, (50.0, 99.0))
    job_name, created = job_id or (None, None)
    point = ChartPoint(
        at=time.time(),
        job=job_name,
        created=created,
        applied={name: replicas[name]["applied"] for name in reachable},
        rate=None,
        counted=job["applied"] if job else 0,
        p50=p50,
        p99=p99,
        missing=job["missing"] if job else {},
    )

    readers = [reader_of(status, name) for name in reachable]
    has_fresh_figures = any(reader not in late_hosts for reader in readers)
    if previous is not None and previous["created"] == point["created"] and has_fresh_figures:
        point["rate"] = _splits_per_second(previous, point)
    return point


def _latency_histogram(snapshot: Snapshot) -> dict[str, int]:
    """Return the latencies in a host's latest measurement. Only a stream has any."""
    sample = snapshot.state.sample
    latencies = sample.get("latency", {}).get("total", {}) if sample else {}
    return {str(microseconds): count for microseconds, count in latencies.items()}


def _splits_per_second(earlier: ChartPoint, later: ChartPoint) -> float:
    increase = later["counted"] - earlier["counted"]
    seconds = max(MIN_RATE_SECONDS, later["at"] - earlier["at"])
    return max(0.0, increase / seconds)


def worker_lanes(snapshots: Mapping[str, Snapshot]) -> dict[str, list[LaneBar]]:
    """Return each worker's recent batches across all jobs, under a key such as "h1 worker-0"."""
    lanes = {}
    for host, snapshot in snapshots.items():
        since = snapshot.at - LANE_SECONDS
        for worker, log in snapshot.state.work.items():
            lanes[f"{host} {worker}"] = [
                LaneBar(start=batch.ended - batch.seconds, end=batch.ended, splits=batch.splits)
                for batch in log
                if batch.ended > since
            ]
    return lanes


def fault_bands(snapshots: Mapping[str, Snapshot]) -> list[FaultBand]:
    """Return a band for each recent fault. A fault that is on several hosts has only one."""
    bands_by_id = {}
    for host, snapshot in snapshots.items():
        for fault in snapshot.past_faults:
            band_colour = colour(fault["fault"], fault["traits"])
            bands_by_id[fault["id"]] = FaultBand(**fault, host=host, colour=band_colour)
    return list(bands_by_id.values())
