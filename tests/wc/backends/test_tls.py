"""Clients trust only the cluster's certificates, and explain why a TLS connection failed."""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from unittest import mock

import pytest

from provision.host.secrets import certificates
from tests.wc.support.cluster import Cluster, eventually
from wc.backends.modes import open_replicas
from wc.backends.redis.replica import Replica
from wc.cli import redis_admin
from wc.errors import Unavailable
from wc.host import config

pytestmark = pytest.mark.cluster

OURS, FOREIGN, KEY = (certificates.new_key() for _ in range(3))
PAST, FUTURE = datetime(2000, 1, 1, tzinfo=UTC), datetime(2200, 1, 1, tzinfo=UTC)


def issue(address: str = "127.0.0.1", authority: bytes = OURS, expires: datetime = FUTURE) -> bytes:
    return certificates.for_host("h1", address, KEY, authority, expires).pem


FILES = {
    "ca": certificates.for_authority(OURS, FUTURE).pem,
    "system": certificates.for_authority(FOREIGN, FUTURE).pem,
    "key": KEY,
    "client": issue(),
    "server": issue(),
}


@pytest.fixture
def cluster(one_host: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A host with valid certificates. The system trust store contains an unrelated CA."""
    folder, path = one_host.folder, one_host.nodes[0].config_path
    for name, content in FILES.items():
        (folder / name).write_bytes(content)
    monkeypatch.setenv("SSL_CERT_FILE", str(folder / "system"))
    original = path.read_text()
    yield one_host
    path.write_text(original)


@contextmanager
def short_handshake_timeout() -> Iterator[None]:
    """Shorten the wait for a plaintext server, which never replies to a TLS handshake."""
    handshake = ssl.SSLSocket.do_handshake

    def impatient_handshake(connection: ssl.SSLSocket) -> None:
        connection.settimeout(0.05)
        handshake(connection)

    with mock.patch.object(ssl.SSLSocket, "do_handshake", impatient_handshake):
        yield


def restart(cluster: Cluster, *options: str) -> None:
    node = cluster.nodes[0]
    if node.server is not None:
        node.kill_redis()
    node.start_redis(*options)


def restart_with_tls(cluster: Cluster) -> None:
    node, folder = cluster.nodes[0], cluster.folder
    restart(
        cluster,
        *("--port", "0", "--tls-port", str(node.port), "--tls-ca-cert-file", f"{folder}/ca"),
        *("--tls-cert-file", f"{folder}/server", "--tls-key-file", f"{folder}/key"),
    )


def connect(cluster: Cluster, **settings: object) -> closing[Replica]:
    path, folder = cluster.nodes[0].config_path, cluster.folder
    tls = {"ca": f"{folder}/ca", "certificate": f"{folder}/client", "key": f"{folder}/key"}
    path.write_text(json.dumps(json.loads(path.read_text()) | settings | {"tls": tls}))
    return closing(open_replicas(config.load(path), "driver")[0])


BAD_CERTIFICATES = {
    "verify.*expired": ("server", issue(expires=PAST)),
    "verify.*issuer": ("server", issue(authority=FOREIGN)),
    "verify.*address": ("server", issue(address="127.0.0.2")),
    "rejected.*expired": ("client", issue(expires=PAST)),
    "rejected.*unknown ca": ("client", issue(authority=FOREIGN)),
    "Cannot load": ("client", b"damaged"),
}


@pytest.mark.parametrize("cause", BAD_CERTIFICATES)
def test_the_error_explains_why_a_certificate_is_bad(cluster: Cluster, cause: str) -> None:
    side, content = BAD_CERTIFICATES[cause]
    (cluster.folder / side).write_bytes(content)
    restart_with_tls(cluster)

    # In "wait" mode, the client connects to a Sentinel first.
    for mode in ("crdt", "wait"):
        with (
            connect(cluster, replication=mode, sentinels=cluster.addresses()) as replica,
            pytest.raises(Unavailable, match=f"{cause}.*`fab provision`"),
        ):
            replica.client.ping()


def test_a_client_waits_for_its_server_to_switch_to_tls(cluster: Cluster) -> None:
    restart(cluster)
    with connect(cluster, cuts=str(cluster.folder / "cuts")) as replica:
        with short_handshake_timeout(), pytest.raises(Unavailable, match="TLS"):
            replica.client.ping()
        restart_with_tls(cluster)
        eventually(replica.available, "the client reconnects")

        # A dead server causes an ordinary connection error, as it does without TLS.
        cluster.nodes[0].kill_redis()
        with pytest.raises(Unavailable):
            replica.client.ping()
        assert list(replica.errors.kinds()) == ["no answer"]


def test_waiting_for_redis_leaves_no_probe_threads_behind(cluster: Cluster) -> None:
    """Leftover probe threads would overwhelm a newly started server with TLS handshakes."""
    node, before = cluster.nodes[0], set(threading.enumerate())
    if node.server is not None:
        node.kill_redis()
    with pytest.raises(Unavailable):
        redis_admin.load(config.load(node.config_path), 0.1)
    eventually(lambda: set(threading.enumerate()) <= before, "the probe threads exit")


def test_the_raft_client_uses_tls(cluster: Cluster) -> None:
    restart_with_tls(cluster)
    servers = json.loads(cluster.nodes[0].config_path.read_text())["replicas"]
    with connect(cluster, replication="raft", servers=servers) as replica:
        assert replica.client.ping()
