"""--delay on a real cluster. A busy machine only adds time, so all bounds are lower ones, but for
those far below a delay of 30 s."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

import pytest

from provision.agent.faults.tc import LIMIT
from provision.agent.records.records import Records
from provision.doctor.trials import NETEM
from tests.end_to_end.support import inside
from tests.faults.network.wires import PORT, all_rules, heal, partition
from tests.faults.worker import records, timers
from tests.netns import CHECKOUT, TestCluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
#: Time limit for a packet that nothing holds, seconds.
SOON = 15


@pytest.fixture
def without_netem(cluster: TestCluster) -> TestCluster:
    if subprocess.run(["sh", "-c", NETEM], capture_output=True, check=False).returncode == 0:
        pytest.skip("this kernel has netem, so --delay does not use NFQUEUE")
    return cluster


@contextmanager
def wire(
    cluster: TestCluster, a: str, b: str, port: int = PORT
) -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield a UDP socket on host `a`, and the one on `b` to which it sends."""
    inventory = cluster.inventory
    with inside(inventory.namespace(inventory.host(a))):
        sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with inside(inventory.namespace(inventory.host(b))):
        receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with sender, receiver:
        receiver.bind((inventory.host(b).address, port))
        receiver.settimeout(SOON)
        sender.connect(receiver.getsockname())
        yield sender, receiver


def passes(cluster: TestCluster, a: str, b: str, port: int = PORT) -> bool:
    with wire(cluster, a, b, port) as (sender, receiver):
        sender.send(b"x")
        return receiver.recv(8) == b"x"


def holder(cluster: TestCluster) -> int:
    """Return the one process that holds packets."""
    (record,) = Records(str(cluster.folder("h2"))).all()
    return record.before[1]


def test_packets_are_delayed_reordered_and_not_lost(cluster: TestCluster) -> None:
    """Given 1.1 s and jitter from h1 to h2. Expect that in the round trips both ways and no cut,
    all packets to come late and in another order, and a second delay to be refused whole."""
    answer = partition(cluster, one_way="h1:h2", delay=timedelta(seconds=1.1), jitter="100ms")
    assert answer["round_trip_ms"]["h1"]["h2"] >= 1000
    assert answer["round_trip_ms"]["h2"]["h1"] >= 1000
    assert "reachability" not in answer
    refused = partition(cluster, code=1, isolate="h1", delay="1ms")
    assert "--delay at a time" in refused["errors"][0]["error"]
    assert len(records(cluster)) == 1
    sent = [bytes([number]) for number in range(100)]
    with wire(cluster, "h1", "h2") as (sender, receiver):
        began = time.monotonic()
        for packet in sent:
            sender.send(packet)
        received = [receiver.recv(8)]
        assert time.monotonic() - began >= 1
        received += [receiver.recv(8) for _ in sent[1:]]
    assert sorted(received) == sent != received
    heal(cluster)


def test_only_the_named_way_and_port_wait_until_healing(without_netem: TestCluster) -> None:
    """Given a packet that is held for 30 s. Expect others to pass, and it to come when healed."""
    cluster = without_netem
    answer = partition(cluster, one_way="h1:h2", port=PORT, delay=30, unmeasured=True)
    assert "round_trip_ms" not in answer
    with wire(cluster, "h1", "h2") as (sender, receiver):
        sender.send(b"held")
        assert passes(cluster, "h2", "h1")
        assert passes(cluster, "h1", "h3")
        assert passes(cluster, "h1", "h2", PORT + 1)
        receiver.settimeout(0)
        with pytest.raises(BlockingIOError):
            receiver.recv(8)
        heal(cluster)
        receiver.settimeout(SOON)
        assert receiver.recv(8) == b"held"


def test_packets_that_overflow_the_queue_do_not_arrive_early(without_netem: TestCluster) -> None:
    cluster = without_netem
    partition(cluster, one_way="h1:h2", port=PORT, delay=30, unmeasured=True)
    os.kill(holder(cluster), signal.SIGSTOP)
    with wire(cluster, "h1", "h2") as (sender, receiver):
        for _ in range(LIMIT + 1000):
            sender.send(b"x")
        assert passes(cluster, "h1", "h2", PORT + 1)
        receiver.settimeout(0)
        with pytest.raises(BlockingIOError):
            receiver.recv(8)
    heal(cluster)


def test_a_link_is_whole_once_its_process_is_killed(without_netem: TestCluster) -> None:
    cluster = without_netem
    partition(cluster, one_way="h1:h2", delay=30, unmeasured=True)
    pid = holder(cluster)
    os.kill(pid, signal.SIGKILL)
    queues = "cat /proc/net/netfilter/nfnetlink_queue"
    poll(lambda: not cluster.connector("h2").run(queues).stdout)
    assert passes(cluster, "h1", "h2")
    assert "killed" in heal(cluster)["vanished"][0]["reason"]


def test_the_process_ends_by_itself(cluster: TestCluster) -> None:
    """Given no timer and no healing. Expect it gone after its own deadline."""
    python = cluster.folder("h2") / "env/bin/python"
    done = cluster.connector("h2").run(f"{python} -I -m faults.host.delay partition-0 0.1 30 0")
    pid, _ = map(int, done.stdout.split())
    poll(lambda: pid not in timers(cluster.name))


def test_a_delay_without_effect_fails(without_netem: TestCluster) -> None:
    """Given a foreign rule that disguises the sender's address. Expect exit 1."""
    cluster = without_netem
    first = partition(cluster, one_way="h3:h2", delay="1ms", unmeasured=True)
    rule = "POSTROUTING -d 198.18.0.2 -j SNAT --to-source 198.18.0.99"
    cluster.connector("h2").run("ip route add 198.18.0.99 via 198.18.0.1")
    cluster.connector("h1").run(f"iptables -w -t nat -I {rule}")
    try:
        answer = partition(cluster, code=1, one_way="h1:h2", delay=3)
    finally:
        cluster.connector("h1").run(f"iptables -w -t nat -D {rule}")
        cluster.connector("h2").run("ip route del 198.18.0.99")
    assert "delay had no effect" in answer["errors"][0]["error"]
    assert [fault["id"] for fault in heal(cluster)["healed"]] == [first["id"]]


def test_ctrl_c_during_the_measurement_says_how_to_heal(cluster: TestCluster) -> None:
    command = cluster.command("partition", "--one-way", "h1:h2", "--delay", "30", "--for", "600")
    with subprocess.Popen(command, cwd=CHECKOUT, stderr=subprocess.PIPE, text=True) as process:
        poll(lambda: any("FL-" in rules for rules in all_rules(cluster).values()))
        process.send_signal(signal.SIGINT)
        said = process.communicate()[1]
    (fault,) = records(cluster)
    heal(cluster)
    assert process.returncode == 130
    assert f"fab heal --only {fault}" in said


def test_read_repair_does_not_mistake_a_delay_for_a_partition(cluster: TestCluster) -> None:
    partition(cluster, isolate="h2", delay="150ms")
    assert cluster.json("read-repair")["sides"] == [["h1", "h2", "h3"]]
    heal(cluster)
