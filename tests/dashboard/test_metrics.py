"""The dashboard's Prometheus metrics, and the Grafana panels that use them."""

from __future__ import annotations

import json
import re

from prometheus_client.parser import text_string_to_metric_families

from faultline.dashboard import metrics
from tests.support.netns import CHECKOUT

REDIS = {"name": "redis", "state": "RUNNING", "paused": False, "restarts": 2}
STATUS = {
    "hosts": {
        "h1": {"error": "", "processes": [REDIS, REDIS | {"name": "driver", "paused": True}]},
        "h2": {"error": "does not answer", "processes": []},
    },
    "reachability": {"h1": {"h1": True, "h2": False}},
    "faults": [{"host": "h1", "target": "worker-0", "fault": "slow-worker", "seconds_left": 7.5}],
    "replicas": {
        "h1": {"reachable": True, "applied": 3, "missing": 4, "redis": {"memory": 1000}},
        "h2": {"reachable": False, "applied": 0, "missing": None, "redis": None},
    },
    "workers": [{"host": "h1", "name": "w", "splits": 2, "speed": 9.0, "cpu": 50, "memory": 7}],
    "converged": False,
    "pending": [],
    "job": {"name": "books", "applied": 3, "dead": {}, "total": None},
    "figures": {"p50": 2.0, "p99": None},
}


def test_the_status_is_exported_as_metrics() -> None:
    lines = metrics.text(lambda: STATUS).decode().splitlines()
    for line in (
        'faultline_host_up{host="h2"} 0.0',
        'faultline_process_up{host="h1",process="redis"} 1.0',
        'faultline_process_up{host="h1",process="driver"} 0.0',
        'faultline_process_restarts_total{host="h1",process="redis"} 2.0',
        'faultline_link_up{source="h1",target="h2"} 0.0',
        'faultline_fault_remaining_seconds{fault="slow-worker",host="h1",target="worker-0"} 7.5',
        'faultline_replica_missing_splits{host="h1"} 4.0',
        'faultline_worker_cpu_ratio{host="h1",worker="w"} 0.5',
        'redis_memory_used_bytes{host="h1"} 1000.0',
        'faultline_latency_seconds{percentile="50"} 0.002',
    ):
        assert line in lines
    assert not any('state="total"' in line or 'percentile="99"' in line for line in lines)


def test_the_metrics_follow_the_prometheus_conventions() -> None:
    """The test applies the same rules as `promtool check metrics`.

    Each metric is unique, has help text and uses base units. Only counters end in `_total`.
    """
    families = list(text_string_to_metric_families(metrics.text(lambda: STATUS).decode()))
    assert len({family.name for family in families}) == len(families) > 5
    for family in families:
        assert family.documentation
        assert family.type in ("gauge", "counter")
        assert re.fullmatch(r"(faultline|redis)(_[a-z]+)+", family.name)
        words = set(family.name.split("_"))
        assert not words & {"gauge", "counter", "count", "sum", "bucket", "info"}
        assert not words & {"ms", "milliseconds", "minutes", "hours", "kb", "mb", "percent"}
        names = {sample.name for sample in family.samples}
        assert names == {family.name + "_total" * (family.type == "counter")}
        labels = [tuple(sorted(sample.labels.items())) for sample in family.samples]
        assert len(set(labels)) == len(labels)


def test_every_metric_in_the_grafana_panels_is_exported() -> None:
    exported = set(
        re.findall(r"^# TYPE (\w+)", metrics.text(lambda: STATUS).decode(), re.MULTILINE)
    )
    panels = json.loads((CHECKOUT / "faultline/dashboard/grafana.json").read_text())["panels"]
    queried = {re.search(r"(faultline|redis)_\w+", panel["targets"][0]["expr"]) for panel in panels}
    assert {found[0] for found in queried} <= exported
