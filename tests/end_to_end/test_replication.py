"""A provisioned cluster in "wait" mode, with a primary, two replicas and three Sentinels."""

import os
import signal
import stat
from contextlib import contextmanager

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.end_to_end import tls
from tests.end_to_end.shared_replica import check_reads_without_the_first_host
from tests.end_to_end.support import start
from tests.runner.large import large
from tests.support.netns import netns_cluster, poll

pytestmark = pytest.mark.cluster

HOSTS = ("h1", "h2", "h3")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sentinel")
    workers = {"per_host": 1, "lease_seconds": 2}
    with netns_cluster(folder, workers=workers, redis={"replication": "wait"}) as cluster:
        cluster.fab("provision")
        yield cluster


def replication_info(cluster, host):
    """Return INFO REPLICATION, or {} if Redis is down. The Unix socket works with TLS too."""
    folder = cluster.folder(host)
    try:
        with redis.Redis(
            unix_socket_path=str(folder / "redis/reader.sock"),
            username="admin",
            password=(folder / "etc/secrets/admin").read_text().strip(),
            protocol=2,
            retry=Retry(NoBackoff(), 0),
        ) as client:
            return client.info("replication")
    except redis.RedisError:
        return {}


def await_primary(cluster):
    """Wait until there is one primary and both replicas are in sync. Return the primary's host."""
    primaries = []

    def is_settled():
        infos = {host: replication_info(cluster, host) for host in HOSTS}
        primaries[:] = [host for host in HOSTS if infos[host].get("role") == "master"]
        links = [info.get("master_link_status") for info in infos.values()]
        return len(primaries) == 1 and links.count("up") == 2

    poll(is_settled)
    return primaries[0]


@contextmanager
def primary_killed(cluster):
    """Kill the primary, and keep it down until another server has replaced it."""
    primary = await_primary(cluster)
    assert cluster.json("kill-redis", "--primary", "--for", "600")["killed"][0]["host"] == primary
    try:
        yield
        poll(lambda: any(replication_info(cluster, host).get("role") == "master" for host in HOSTS))
    finally:
        cluster.fab("start-redis", "--host", primary)
    assert await_primary(cluster) != primary


def fail_over(cluster):
    with primary_killed(cluster):
        pass


def test_fab_status_lists_the_servers_and_their_roles(cluster):
    await_primary(cluster)
    poll(lambda: all(server["sentinel"] for server in cluster.json("status")["servers"]))
    servers = cluster.json("status")["servers"]
    assert sorted(server["role"] for server in servers) == ["primary", "replica", "replica"]


def test_only_redis_can_read_the_replication_password(cluster):
    password = (cluster.folder("h1") / "etc/secrets/peer").read_text()
    working = cluster.folder("h1") / "sentinel"
    assert password in (working / "redis.conf").read_text()
    assert stat.S_IMODE(working.stat().st_mode) == 0o700
    assert working.owner() == cluster.inventory.redis_user
    for log in (cluster.folder("h1") / "log").iterdir():
        assert password not in log.read_text()


def test_a_job_cannot_set_its_own_write_quorum(cluster, folder):
    path = tls.write_input(folder, "refused")
    refused = cluster.fab("start-job", "--input", str(path), "--write-quorum", "2", code=2)
    assert "write_quorum" in refused.stderr


def test_fab_kill_redis_refuses_to_kill_the_primary_repeatedly(cluster):
    assert "--every" in cluster.fab("kill-redis", "--primary", "--every", "2", code=2).stderr


def test_a_job_waits_for_the_failover_after_the_primary_is_killed(cluster, folder):
    with primary_killed(cluster):
        cluster.fab("start-job", "--input", str(tls.write_input(folder, "killed")))
    assert cluster.json("verify")["verdict"] == "valid"


def test_commands_work_when_the_primary_is_not_on_the_first_host(cluster):
    if await_primary(cluster) == "h1":
        fail_over(cluster)
    primary = await_primary(cluster)
    assert f"{primary} redis" in cluster.fab("kill-redis", "--primary", "--dry-run").stdout
    assert not any(host["changed"] for host in cluster.json("provision")["hosts"].values())


def test_an_isolated_primary_is_replaced_and_rejoins_as_a_replica(cluster, folder):
    if await_primary(cluster) == "h1":  # h1 runs the only driver, so it must not be isolated
        fail_over(cluster)
    primary = await_primary(cluster)

    cluster.fab("partition", "--isolate", primary, "--for", "600", "--unmeasured")
    try:
        cluster.fab("start-job", "--input", str(tls.write_input(folder, "cut")), "--name", "cut")
    finally:
        cluster.fab("heal")

    assert await_primary(cluster) != primary
    assert cluster.json("verify")["verdict"] == "valid"
    assert cluster.json("top")["words"] == tls.COUNTS


@large
def test_the_replica_is_read_from_the_majority_if_the_first_host_is_cut_off(cluster, folder):
    await_primary(cluster)
    check_reads_without_the_first_host(cluster, folder)


def interrupt_the_switch_to_tls(cluster, replica):
    """Start turning TLS on, and interrupt `provision` when only the host ``replica`` has TLS."""
    tls.set_tls(cluster, True)
    obstacles = [cluster.folder(host) / "etc/tls" for host in HOSTS if host != replica]
    for path in obstacles:
        path.touch()
    with start(cluster, command="provision") as provision:
        try:
            poll(
                lambda: "tls-port" in (cluster.folder(replica) / "sentinel/redis.conf").read_text()
            )
        finally:
            os.killpg(provision.pid, signal.SIGINT)
    for path in obstacles:
        path.unlink()


@large
@pytest.mark.needs("tcpdump")
def test_an_interrupted_switch_to_tls_can_be_completed(cluster, folder):
    """Once the switch is complete, all traffic must be encrypted, even during a failover."""
    # If a replica gets TLS before the others, it falls behind, and must not be promoted.
    replica = "h2" if await_primary(cluster) == "h3" else "h3"
    interrupt_the_switch_to_tls(cluster, replica)
    tls.count_once(cluster, folder, "plain")
    socket, secret = (
        cluster.folder(replica) / p for p in ("redis/reader.sock", "etc/secrets/admin")
    )
    login = {"username": "admin", "password": secret.read_text().strip(), "protocol": 2}
    poll(socket.exists)
    with redis.Redis(unix_socket_path=str(socket), **login) as client:
        assert client.config_get("replica-priority") == {"replica-priority": "0"}

    tls.switch_during_a_job(cluster, folder, tls=True)

    with tls.eavesdrop(cluster) as seen:
        fail_over(cluster)
        tls.count_once(cluster, folder, "hidden")
    assert not seen
    settings = cluster.inventory.redis
    poll(lambda: tls.open_ports(cluster) == {settings.port, settings.sentinel_port})
    tls.assert_requires_a_certificate(cluster, settings.sentinel_port)
    assert cluster.json("top", "--job", "plain")["words"] == tls.COUNTS
