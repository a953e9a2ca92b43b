"""Export the cluster status as Prometheus metrics. Redis metrics use redis_exporter's names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from faultline.cluster.jobs.progress.worker_statistics import Worker
from faultline.cluster.observe.cluster_status import HostStatus, ReplicaStatus, Status
from faultline.cluster.observe.health import condition
from faultline.cluster.observe.job_details import JobDetails
from faultline.dashboard.dashboard_status import ChartPoint, DashboardStatus


class _WorkerGauge(NamedTuple):
    """A gauge for one of a worker's statistics. ``divisor`` converts it to the gauge's unit."""

    name: str
    help_text: str
    statistic: Literal["splits", "speed", "cpu", "memory"]
    divisor: int = 1


WORKER_GAUGES = (
    _WorkerGauge(
        "faultline_worker_splits",
        "Number of splits the worker has counted for the latest job.",
        statistic="splits",
    ),
    _WorkerGauge(
        "faultline_worker_speed_bytes_per_second",
        "Worker throughput while counting.",
        statistic="speed",
    ),
    _WorkerGauge(
        "faultline_worker_cpu_ratio",
        "Worker CPU usage while counting, as a fraction of one core.",
        statistic="cpu",
        divisor=100,
    ),
    _WorkerGauge(
        "faultline_worker_memory_bytes",
        "Resident memory of the worker.",
        statistic="memory",
    ),
)


def text(snapshot: Callable[[], DashboardStatus]) -> bytes:
    """Call ``snapshot`` for the cluster's status, and return it in Prometheus's text format."""
    return generate_latest(_StatusCollector(snapshot))


@dataclass
class _StatusCollector(Collector):
    """A Prometheus collector that calls ``snapshot`` for the cluster status on each scrape."""

    snapshot: Callable[[], DashboardStatus]

    def collect(self) -> Iterator[Metric]:
        status = _without_pending_hosts(self.snapshot())
        yield from _host_metrics(status["hosts"])
        yield _link_gauge(status)
        yield _fault_gauge(status)

        if status["replicas"]:
            yield from _replica_metrics(status["replicas"])
            yield _convergence_gauge(status)
        if status["workers"]:
            yield from _worker_metrics(status["workers"])
        if status["job"]:
            yield _job_gauge(status["job"])

        yield _latency_gauge(status["figures"])


def _without_pending_hosts(status: DashboardStatus) -> DashboardStatus:
    """Leave out the hosts that have not had time to respond, which would look as if down."""
    pending = status["pending"]
    hosts = {name: host for name, host in status["hosts"].items() if name not in pending}
    replicas = {name: state for name, state in status["replicas"].items() if name not in pending}
    return status | {"hosts": hosts, "replicas": replicas}


def _gauge_by_host(name: str, help_text: str, values: Mapping[str, float]) -> Metric:
    gauge = GaugeMetricFamily(name, help_text, labels=["host"])
    for host, value in values.items():
        gauge.add_metric([host], value)
    return gauge


def _host_metrics(hosts: Mapping[str, HostStatus]) -> list[Metric]:
    host_up = _gauge_by_host(
        "faultline_host_up",
        "Whether the host is reachable.",
        {name: not host["error"] for name, host in hosts.items()},
    )
    process_up = GaugeMetricFamily(
        "faultline_process_up",
        "Whether the supervised process is running.",
        labels=["host", "process"],
    )
    restarts = CounterMetricFamily(
        "faultline_process_restarts",
        "Number of times the process has been restarted.",
        labels=["host", "process"],
    )

    for name, host in hosts.items():
        for process in host["processes"]:
            labels = [name, process["name"]]
            process_up.add_metric(labels, condition(process) == "running")
            restarts.add_metric(labels, process["restarts"])
    return [host_up, process_up, restarts]


def _link_gauge(status: Status) -> Metric:
    gauge = GaugeMetricFamily(
        "faultline_link_up",
        "Whether the source host can connect to the target host.",
        labels=["source", "target"],
    )
    for source, targets in status["reachability"].items():
        for target, is_reachable in targets.items():
            gauge.add_metric([source, target], is_reachable)
    return gauge


def _fault_gauge(status: Status) -> Metric:
    # Prometheus rejects samples with identical labels, so keep only one fault for each set.
    seconds_by_labels = {}
    for fault in status["faults"]:
        labels = (fault["host"], fault["target"], fault["fault"])
        seconds_by_labels[labels] = fault["seconds_left"]

    gauge = GaugeMetricFamily(
        "faultline_fault_remaining_seconds",
        "Time remaining until the fault heals.",
        labels=["host", "target", "fault"],
    )
    for labels, seconds in seconds_by_labels.items():
        gauge.add_metric(labels, seconds)
    return gauge


def _replica_metrics(replicas: Mapping[str, ReplicaStatus]) -> Iterator[Metric]:
    is_up = {}
    memory = {}
    applied = {}
    missing = {}
    for host, replica in replicas.items():
        is_up[host] = replica["reachable"]
        applied[host] = replica["applied"]
        if replica["redis"]:
            memory[host] = replica["redis"]["memory"]
        if replica["missing"] is not None:
            missing[host] = replica["missing"]

    yield _gauge_by_host("redis_up", "Whether the host's replica is reachable.", is_up)
    yield _gauge_by_host(
        "redis_memory_used_bytes", "Memory used by the replica's Redis server.", memory
    )
    yield _gauge_by_host(
        "faultline_replica_applied_splits",
        "Number of splits the replica has applied for the latest job.",
        applied,
    )
    if missing:
        yield _gauge_by_host(
            "faultline_replica_missing_splits",
            "Number of the latest job's splits and retractions that only other replicas have.",
            missing,
        )


def _convergence_gauge(status: DashboardStatus) -> Metric:
    gauge = GaugeMetricFamily(
        "faultline_replicas_converged", "Whether all replicas are reachable and identical."
    )
    if not status["pending"]:
        gauge.add_metric([], status["converged"] and not status["other_differing_jobs"])
    return gauge


def _worker_metrics(workers: list[Worker]) -> Iterator[Metric]:
    for definition in WORKER_GAUGES:
        gauge = GaugeMetricFamily(definition.name, definition.help_text, labels=["host", "worker"])
        for worker in workers:
            value = worker[definition.statistic]
            if value is not None:
                gauge.add_metric([worker["host"], worker["name"]], value / definition.divisor)
        yield gauge


def _job_gauge(job: JobDetails) -> Metric:
    gauge = GaugeMetricFamily(
        "faultline_job_splits",
        "Number of splits in the latest job, by state.",
        labels=["job", "state"],
    )
    gauge.add_metric([job["name"], "applied"], job["applied"])
    gauge.add_metric([job["name"], "dead"], len(job["dead"]))
    if job["total"] is not None:
        gauge.add_metric([job["name"], "total"], job["total"])
    return gauge


def _latency_gauge(point: ChartPoint) -> Metric:
    gauge = GaugeMetricFamily(
        "faultline_latency_seconds",
        "Time from an input's scheduled arrival to its commit, measured over the last second.",
        labels=["percentile"],
    )
    latencies = {"50": point["p50"], "99": point["p99"]}
    for percentile, milliseconds in latencies.items():
        if milliseconds is not None:
            gauge.add_metric([percentile], milliseconds / 1000)
    return gauge
