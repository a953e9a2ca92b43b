"""The main job with its faults, by commands alone: for any user, on any Linux."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

import faultline
from provision.connect import placement
from provision.connect.factory import capabilities
from tests.machine import skip
from tests.netns import TestCluster, poll, unique_name, write_inventory

pytestmark = [pytest.mark.cluster, pytest.mark.main]


@pytest.fixture(
    params=[pytest.param(kind, marks=pytest.mark.xdist_group(kind)) for kind in placement.KINDS]
)
def lab(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[TestCluster]:
    """The best kind is made by "auto"."""
    reason = placement.namespace_problem()
    if reason and request.param == placement.NETNS:
        skip(f"needs network namespaces: {reason}")
    is_best = bool(reason) or request.param == placement.NETNS
    settings = {"name": unique_name(), "connection": "auto" if is_best else request.param}
    document = {"cluster": settings, "workers": {"per_host": 1, "lease_seconds": 2}}
    cluster = write_inventory(tmp_path / "inventory.toml", document)
    assert cluster.inventory.cluster.connection == request.param
    try:
        yield cluster
    finally:
        cluster.fab("destroy", "--yes")


def test_counts_stay_exact_under_faults(lab: TestCluster) -> None:
    has_firewall = capabilities(lab.inventory).has_firewall

    def fab(*words: str) -> dict[str, Any]:
        """A busy machine may make a replica look away for a moment."""
        return faultline.Cluster(lab.path).run(*words, codes=(0, 1))

    assert "fab provision" in lab.fab("kill-worker", code=2 if has_firewall else 1).stderr
    # Given hosts, which a second run does not change
    assert ("Hosts are plain processes on 127." in lab.fab("provision").stdout) != has_firewall
    lab.fab("wait-ready")
    assert not any(host["changed"] for host in lab.json("provision")["hosts"].values())
    # If a job meets a straggler and a cut; expect each side to miss what the other counts
    lab.fab("start-job")
    assert lab.json("slow-worker", "--cpu", "50")["measured"][0]["limit"] == 50
    cut = lab.json("partition", "--for", "600")
    assert cut["firewall"] == has_firewall
    assert not cut["reachability"]["h1"]["h3"]
    assert not cut["reachability"]["h3"]["h2"]

    def least_missing() -> int:
        missing = fab("status")["job"]["missing"]
        return min(missing.get(host, 0) for host in ("h1", "h2", "h3"))

    poll(lambda: least_missing() > 6)  # more than can be under way
    assert lab.json("heal")["needs_repair"]
    assert fab("read-repair")["copied"] > 0
    # If processes stand still and die, and a cut ends by its deadline
    lab.fab("partition", "--one-way", "h1:h2", "--for", "2", "--unmeasured")
    lab.fab("pause-worker", "--host", "h2", "--for", "3")
    lab.fab("kill-worker", "--host", "h3")
    lab.fab("kill-redis", "--host", "h1")
    lab.fab("restore-worker")
    lab.fab("wait-ready")
    poll(lambda: not fab("status")["faults"])
    poll(lambda: "error" not in faultline.Cluster(lab.path).run("end-stream", codes=(0, 1, 2)))
    # Expect every count to be right
    poll(lambda: fab("read-repair")["converged"] and fab("status")["job"]["ended"])
    assert lab.json("verify")["verdict"] == "valid"
    # If the cluster is destroyed; expect no process and no file of it
    lab.fab("destroy", "--yes")
    assert not processes_of(lab)
    assert not lab.folder("h1").parent.exists()


def processes_of(cluster: TestCluster) -> list[str]:
    """Return the command lines that name the cluster's folder, or the address of its Redis."""
    marks = [f"/{cluster.name}/"]
    if cluster.inventory.cluster.subnet.is_loopback:
        marks += [f"{host.address}:" for host in cluster.inventory.hosts]
    lines = (" ".join(p.info["cmdline"] or ()) for p in psutil.process_iter(["cmdline"]))
    return [line for line in lines if any(mark in line for mark in marks)]
