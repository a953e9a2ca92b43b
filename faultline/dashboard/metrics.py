"""Export the cluster status as Prometheus metrics. Redis metrics use redis_exporter's names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector


@dataclass
class _StatusCollector(Collector):
    """A Prometheus collector that calls ``snapshot`` for the cluster status on each scrape."""

    snapshot: Callable[[], dict[str, Any]]

    def collect(self) -> Iterator[Metric]:
        status = _without_pending(self.snapshot())
        yield from _hosts(status)
        if status["replicas"]:
            yield from _replicas(status)
        if status.get("workers"):
            yield from _workers(status["workers"])
        if status["job"]:
            yield from _job(status["job"])
        yield from _figures(status["figures"])


def _without_pending(status: dict[str, Any]) -> dict[str, Any]:
    """Leave out the hosts that have not had time to respond, which would look as if down."""
    pending = status.get("pending", ())
    return status | {
        key: {name: one for name, one in status[key].items() if name not in pending}
        for key in ("hosts", "replicas")
    }


def _gauge(name: str, text: str, labels: list[str], rows: dict[Any, float]) -> Metric:
    gauge = GaugeMetricFamily(name, text, labels=labels)
    for values, number in rows.items():
        gauge.add_metric(values, number)
    return gauge


def _host_gauge(name: str, text: str, by_host: Mapping[str, float]) -> Metric:
    return _gauge(name, text, ["host"], {(host,): number for host, number in by_host.items()})


def _hosts(status: dict[str, Any]) -> Iterator[Metric]:
    hosts = status["hosts"]
    is_up = {name: not host["error"] for name, host in hosts.items()}
    yield _host_gauge("faultline_host_up", "Whether the host is reachable.", is_up)
    processes = [(name, process) for name, host in hosts.items() for process in host["processes"]]
    yield _gauge(
        "faultline_process_up",
        "Whether the supervised process is running.",
        ["host", "process"],
        {(name, process["name"]): process["state"] == "RUNNING" for name, process in processes},
    )
    restarts = CounterMetricFamily(
        "faultline_process_restarts",
        "Number of times the process has been restarted.",
        labels=["host", "process"],
    )
    for name, process in processes:
        restarts.add_metric([name, process["name"]], process["restarts"])
    yield restarts
    yield _gauge(
        "faultline_link_up",
        "Whether the source host can connect to the target host.",
        ["source", "target"],
        {(a, b): up for a, row in status["reachability"].items() for b, up in row.items()},
    )
    faults = status["faults"]
    yield _gauge(
        "faultline_fault_remaining_seconds",
        "Time remaining until the fault heals.",
        ["host", "target", "fault"],
        {
            (fault["host"], fault["target"], fault["fault"]): fault["seconds_left"]
            for fault in faults
        },
    )


def _replicas(status: dict[str, Any]) -> Iterator[Metric]:
    replicas = status["replicas"]
    is_up = {name: replica["reachable"] for name, replica in replicas.items()}
    yield _host_gauge("redis_up", "Whether the host's replica is reachable.", is_up)
    used = {name: one["redis"]["memory"] for name, one in replicas.items() if one["redis"]}
    yield _host_gauge("redis_memory_used_bytes", "Memory used by the replica's Redis server.", used)
    yield _host_gauge(
        "faultline_replica_applied_splits",
        "Number of splits the replica has applied for the latest job.",
        {name: replica["applied"] for name, replica in replicas.items()},
    )
    missing = {n: r["missing"] for n, r in replicas.items() if r.get("missing") is not None}
    if missing:
        yield _host_gauge(
            "faultline_replica_missing_splits",
            "Number of splits the replica is missing for the latest job, compared with its peers.",
            missing,
        )
    yield _gauge(
        "faultline_replicas_converged",
        "Whether all replicas are reachable and identical.",
        [],
        {} if status.get("pending") else {(): status["converged"]},
    )


def _workers(workers: list[dict[str, Any]]) -> Iterator[Metric]:
    for name, key, unit, text in (
        ("splits", "splits", 1, "Number of splits the worker has counted for the latest job."),
        ("speed_bytes_per_second", "speed", 1, "Worker throughput while counting."),
        ("cpu_ratio", "cpu", 100, "Worker CPU usage while counting, as a fraction of one core."),
        ("memory_bytes", "memory", 1, "Resident memory of the worker."),
    ):
        yield _gauge(
            f"faultline_worker_{name}",
            text,
            ["host", "worker"],
            {(w["host"], w["name"]): w[key] / unit for w in workers if w[key] is not None},
        )


def _job(job: dict[str, Any]) -> Iterator[Metric]:
    splits = {"applied": job["applied"], "dead": len(job["dead"])}
    if job["total"] is not None:
        splits["total"] = job["total"]
    yield _gauge(
        "faultline_job_splits",
        "Number of splits in the latest job, by state.",
        ["job", "state"],
        {(job["name"], state): number for state, number in splits.items()},
    )


def _figures(figures: dict[str, Any]) -> Iterator[Metric]:
    latency = {("50",): figures["p50"], ("99",): figures["p99"]}
    yield _gauge(
        "faultline_latency_seconds",
        "Time from an input's scheduled arrival to its commit, measured over the last second.",
        ["percentile"],
        {which: ms / 1000 for which, ms in latency.items() if ms is not None},
    )


def text(snapshot: Callable[[], dict[str, Any]]) -> bytes:
    return generate_latest(_StatusCollector(snapshot))
