"""A small shared cluster: two hosts with two workers each, and one Redis server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.cluster.faults.commands import run
from tests.cluster.faults.worker import Worker, records
from tests.support.netns import TestCluster, netns_cluster, poll


@pytest.fixture(scope="package")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    folder = tmp_path_factory.mktemp("faults")
    with netns_cluster(
        folder, hosts=2, redis={"replication": "single"}, workers={"max_per_host": 3}
    ) as cluster:
        cluster.fab("provision")
        yield cluster


@pytest.fixture
def cluster(shared_cluster: TestCluster) -> Iterator[TestCluster]:
    """The shared cluster. Any faults that the test leaves behind are healed afterwards."""
    yield shared_cluster
    if records(shared_cluster):
        run(shared_cluster, "heal --all")


@pytest.fixture
def workers(cluster: TestCluster) -> list[Worker]:
    """Workers 0 and 1 of h1, followed by workers 0 and 1 of h2. All four are running."""
    workers = [Worker(cluster, host, number) for host in ("h1", "h2") for number in (0, 1)]
    poll(lambda: all(worker.pid for worker in workers))
    return workers


@pytest.fixture
def folder() -> Iterator[Path]:
    """A directory for input files. Unlike `tmp_path`, it is readable by the workers."""
    with TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)
