"""Clients trust only the cluster's certificates, and explain why a TLS connection failed."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from provision.host.secrets import certificates
from tests.wc.support.cluster import Cluster, eventually
from wc.backends.api import Unavailable
from wc.backends.modes import open_replicas
from wc.backends.redis.replica import Replica
from wc.cli import redis_admin
from wc.core import config

pytestmark = pytest.mark.cluster

OURS, FOREIGN, KEY = (certificates.new_key() for _ in range(3))
PAST, FUTURE = datetime(2000, 1, 1, tzinfo=UTC), datetime(2200, 1, 1, tzinfo=UTC)


def issue(address: str = "127.0.0.1", authority: bytes = OURS, expires: datetime = FUTURE) -> bytes:
    return certificates.for_host("h1", address, KEY, authority, expires).pem


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A plaintext server and valid certificates, on a machine that trusts a foreign authority."""
    for name, authority in (("ca", OURS), ("system", FOREIGN)):
        (tmp_path / name).write_bytes(certificates.for_authority(authority, FUTURE).pem)
    for name, content in (("key", KEY), ("client", issue()), ("server", issue())):
        (tmp_path / name).write_bytes(content)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system"))
    with Cluster(tmp_path, nodes=1) as started:
        yield started


def restart_with_tls(cluster: Cluster) -> None:
    node, folder = cluster.nodes[0], cluster.folder
    node.kill_redis()
    node.start_redis(
        *("--port", "0", "--tls-port", str(node.port), "--tls-ca-cert-file", f"{folder}/ca"),
        *("--tls-cert-file", f"{folder}/server", "--tls-key-file", f"{folder}/key"),
    )


def connect(cluster: Cluster, **settings: object) -> closing[Replica]:
    path, folder = cluster.nodes[0].config_path, cluster.folder
    tls = {"ca": f"{folder}/ca", "certificate": f"{folder}/client", "key": f"{folder}/key"}
    path.write_text(json.dumps(json.loads(path.read_text()) | settings | {"tls": tls}))
    return closing(open_replicas(config.load(path), "driver")[0])


BAD = {
    "verify.*expired": ("server", issue(expires=PAST)),
    "verify.*issuer": ("server", issue(authority=FOREIGN)),
    "verify.*address": ("server", issue(address="127.0.0.2")),
    "rejected.*expired": ("client", issue(expires=PAST)),
    "rejected.*unknown ca": ("client", issue(authority=FOREIGN)),
    "Cannot load": ("client", b"damaged"),
}


@pytest.mark.parametrize("cause", BAD)
def test_a_bad_certificate_is_explained(cluster: Cluster, cause: str) -> None:
    # Given a bad certificate on one side
    side, content = BAD[cause]
    (cluster.folder / side).write_bytes(content)
    restart_with_tls(cluster)
    # Expect the cause and the remedy, whether the client asks a Redis or a Sentinel
    for mode in ("crdt", "wait"):
        with (
            connect(cluster, replication=mode, sentinels=cluster.addresses()) as replica,
            pytest.raises(Unavailable, match=f"{cause}.*`fab provision`"),
        ):
            replica.client.ping()


def test_a_client_waits_for_its_server_to_switch(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("wc.backends.redis.replica.ANSWER_SECONDS", 1.0)
    # Given a client on a host with simulated partitions, and a server that has not switched yet
    with connect(cluster, cuts=str(cluster.folder / "cuts")) as replica:
        # Expect no fallback to plaintext
        with pytest.raises(Unavailable, match="TLS"):
            replica.client.ping()
        # If the server switches, expect the client to recover
        restart_with_tls(cluster)
        eventually(replica.available, "the client reconnects")
        # If the server dies, expect an ordinary connection error
        cluster.nodes[0].kill_redis()
        with pytest.raises(Unavailable):
            replica.client.ping()
        assert list(replica.errors.kinds()) == ["no answer"]


def test_data_is_saved_from_a_plaintext_server_that_has_no_socket(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    (node.folder / "dump.rdb").unlink()
    with connect(cluster):  # turns on TLS in the configuration
        assert redis_admin.keep(config.load(node.config_path), "none", 60) == {"kept": True}
    assert (node.folder / "dump.rdb").exists()


def test_waiting_for_redis_leaves_no_probes_behind(cluster: Cluster) -> None:
    # If provisioning has to retry many times
    node, before = cluster.nodes[0], set(threading.enumerate())
    node.kill_redis()
    with pytest.raises(Unavailable):
        redis_admin.load(config.load(node.config_path), 0.3)
    # Expect no leftover threads, whose handshakes would overwhelm a server that has just started
    eventually(lambda: set(threading.enumerate()) <= before, "the probes end")


def test_the_raft_client_uses_tls(cluster: Cluster) -> None:
    # Given one server that stands in for the leader, expect a connection
    restart_with_tls(cluster)
    servers = json.loads(cluster.nodes[0].config_path.read_text())["replicas"]
    with connect(cluster, replication="raft", servers=servers) as replica:
        assert replica.client.ping()
