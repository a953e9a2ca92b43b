"""Fixtures for standalone Redis servers. All the tests in a module share the same servers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.wc.support.cluster import Cluster
from tests.wc.support.raft_cluster import PlainRaft
from wc.backends.redis.replica import Replica


@pytest.fixture(scope="module", params=["streams", "sorted sets"])
def backend(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A server that runs each function library in turn. Tests must use distinct job names.

    The default library uses streams and the server's clock. Raft mode's library uses sorted sets
    and the caller's clock.
    """
    folder = tmp_path_factory.mktemp("backend")
    cluster = Cluster(folder, 1) if request.param == "streams" else PlainRaft(folder)
    with cluster:
        yield cluster


@pytest.fixture
def replica(backend: Cluster) -> Iterator[Replica]:
    """A driver's connection to the ``backend`` server."""
    replicas = backend.replicas()
    yield replicas.all[0]
    replicas.close()


@pytest.fixture(scope="module")
def one_host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with one host, h1, and the default function library."""
    with Cluster(tmp_path_factory.mktemp("single"), nodes=1) as cluster:
        yield cluster
