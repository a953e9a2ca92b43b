"""A three-host cluster that the partition tests share, and bare hosts for the lower-level ones."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.cluster.faults.commands import run
from tests.cluster.faults.network.bare_hosts import bare_hosts
from tests.cluster.faults.network.wires import all_rules
from tests.cluster.faults.worker import records, timers
from tests.runner.machine import require_root
from tests.support.iptables import BACKENDS, link_backend
from tests.support.netns import TestCluster, netns_cluster, poll

WORKERS = {"per_host": 1, "lease_seconds": 2}


@pytest.fixture(scope="package")
def three_hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    folder = tmp_path_factory.mktemp("partition")
    with netns_cluster(folder, workers=WORKERS, repair={"interval_seconds": 0}) as cluster:
        cluster.fab("provision")
        yield cluster


@pytest.fixture(scope="package")
def original_rules(three_hosts: TestCluster) -> dict[str, str]:
    return all_rules(three_hosts)


@pytest.fixture
def cluster(three_hosts: TestCluster, original_rules: dict[str, str]) -> Iterator[TestCluster]:
    """The shared cluster. A test fails if it leaves a fault, a firewall rule or a timer behind."""
    yield three_hosts
    if records(three_hosts):
        run(three_hosts, "heal --all")
        pytest.fail("The test left a fault active.")
    assert all_rules(three_hosts) == original_rules
    poll(lambda: not timers(three_hosts.name))


@pytest.fixture(params=BACKENDS)
def hosts(request, tmp_path, monkeypatch):
    """Two bare hosts, once for each back end of iptables."""
    require_root()
    monkeypatch.setenv("PATH", link_backend(request.param, tmp_path))
    with bare_hosts(tmp_path) as new_hosts:
        yield new_hosts
