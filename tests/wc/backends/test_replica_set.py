"""The grace period of replicas."""

from __future__ import annotations

import time
from contextlib import closing

import pytest
from msgspec.structs import replace

from tests.wc.support.cluster import Cluster, eventually
from tests.wc.support.resp_proxy import RespProxy
from wc.backends import replica_set
from wc.core import config

pytestmark = pytest.mark.cluster


def test_a_driver_hears_a_distant_replica(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Given a replica whose round trip exceeds the grace period. Expect its answers all the same,
    once the round trip is known: without them repair never ends."""
    monkeypatch.setattr(replica_set, "GRACE_SECONDS", 0.0)
    settings = config.load(cluster.node("h1").config_path)
    own, other, _ = settings.replicas
    with closing(RespProxy(other.port)) as link:
        link.rule = lambda _: time.sleep(0.2)
        addresses = own, replace(other, host="127.0.0.1", port=link.port)
        with closing(
            replica_set.ReplicaSet(replace(settings, replicas=addresses), "driver")
        ) as replicas:
            eventually(
                lambda: len(replicas.ask_all(lambda replica: replica.client.ping())) == 2,
                "both replicas answer in time",
            )
