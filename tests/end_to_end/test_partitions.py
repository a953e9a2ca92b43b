"""What users and Redis clients see during a network partition."""

import json
from pathlib import Path

import pytest
import redis

from tests.end_to_end.support import (
    admin,
    applied,
    count_of,
    host_names,
    inside,
    on_terminal,
    shares_cluster,
    until,
    wait_for_job,
    write_texts,
)
from tests.support.netns import poll
from wc.backends.redis import replica
from wc.host import config

pytestmark = [pytest.mark.cluster, shares_cluster]


def tcp_sockets(cluster, host):
    """Return the kernel's table of the TCP sockets in a host's network namespace."""
    return Path(f"/proc/{cluster.programs(host)['redis']}/net/tcp").read_text()


def has_undelivered_requests(cluster, host):
    """Return True if the host's kernel is still retransmitting a request to a Redis server."""
    redis_port, connecting = f":{cluster.inventory.redis.port:04X}", "02"
    rows = (line.split()[2:5] for line in tcp_sockets(cluster, host).splitlines()[1:])
    return any(
        peer.endswith(redis_port) and state != connecting and not queues.startswith("00000000:")
        for peer, state, queues in rows
    )


def test_each_side_of_a_partition_keeps_its_own_counts_until_manual_repair(
    cluster, folder, isolate_h3
):
    files = write_texts(folder, a="the cat", b="the dog", c="the end")
    isolate_h3()
    with_input = cluster.edited_copy(lambda document: document.update(job={"input": files}))
    done = with_input.fab("start-job", "--repair", "manual", "--no-wait", "--json")
    assert "[job] input" in done.stderr
    job = json.loads(done.stdout)["job"]
    clients = {host: admin(cluster, host) for host in host_names(cluster)}
    until(lambda: all(applied(client, job, host) for host, client in clients.items()))

    assert "(h1, h2 | h3)" in cluster.fab("read-repair", "--job", job, code=1).stdout
    replicas = cluster.call("count", "--words", "the", "--each")["replicas"]
    counts = {host: count_of(answer)["the"] for host, answer in replicas.items()}
    assert counts == {"h1": 2, "h2": 2, "h3": 1}
    assert count_of(cluster.call("top", "--host", "h3"))["the"] == 1

    # The status fits on one screen, and shows and explains the holes.
    screen = on_terminal(cluster, "status").splitlines()
    assert len(screen) <= 22
    assert "h3 is missing 2 splits because it cannot reach h1 and h2" in " ".join(screen)
    assert [line.split()[-3:] for line in screen if "▁" in line][2] == ["▁", "▁", "▇"]

    # Wait for retransmissions to stop. Otherwise, a delayed commit would arrive after `heal`.
    until(lambda: not any(has_undelivered_requests(cluster, host) for host in clients))
    assert "run `fab read-repair`" in cluster.fab("heal").stdout
    assert "run `fab read-repair`" in cluster.call("verify", code=2)["reason"]

    assert cluster.call("read-repair", "--job", job)["copied"] == 4
    wait_for_job(cluster, job)
    assert count_of(cluster.call("top", "--host", "h3"))["the"] == 3


def test_a_write_is_not_retransmitted_after_it_times_out(cluster, isolate_h3, monkeypatch):
    """By default, the kernel would keep retransmitting the write for several minutes."""
    monkeypatch.setenv("FAULTLINE_TIMEOUT_SCALE", "1")
    settings = config.load(cluster.folder("h1") / "etc/wc.json")
    client = replica.server(settings.replicas[2], "worker", settings.password("worker")).client
    with inside(cluster.inventory.namespace(cluster.inventory.host("h1"))):
        connection = client.connection_pool.get_connection()
    # The kernel's socket table shows the local port, followed by h3's address in hexadecimal.
    entry = f":{connection._sock.getsockname()[1]:04X} 030012C6:"
    assert entry in tcp_sockets(cluster, "h1")

    isolate_h3()
    connection.send_command("HSET", "{late}:stats", "late", 1)
    with pytest.raises((redis.TimeoutError, redis.ConnectionError)):
        connection.read_response()
    poll(lambda: entry not in tcp_sockets(cluster, "h1"), 30)
