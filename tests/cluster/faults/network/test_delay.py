"""`fab partition --delay` on a real cluster.

A busy machine adds latency, so these tests only check that packets do not arrive early.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from datetime import timedelta

import pytest

from cgroups import processes
from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.network.delay import choose_backend
from faultline.cluster.faults.network.partition_spec import PartitionSpec
from faultline_common.reporting.result import Listener
from provision.agent.fault_records import Records
from provision.agent.faults.tc import LIMIT
from provision.connect.hosts import Hosts
from tests.cluster.faults.commands import errors_of, run
from tests.cluster.faults.network.bare_hosts import has_netem
from tests.cluster.faults.network.wires import PORT, all_rules, heal, partition, udp_link
from tests.cluster.faults.worker import records
from tests.runner.machine import skip_deliberately
from tests.support.netns import CHECKOUT, SECONDS, TestCluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]


@pytest.fixture
def without_netem(cluster: TestCluster) -> TestCluster:
    if has_netem():
        skip_deliberately("this kernel has netem, so --delay does not use NFQUEUE")
    return cluster


def is_undelayed(cluster: TestCluster, a: str, b: str, port: int = PORT) -> bool:
    """Return True if a packet from a to b arrives within 25 s. A delayed packet takes 30 s."""
    with udp_link(cluster, a, b, port) as (sender, receiver):
        receiver.settimeout(25)
        sender.send(b"x")
        return receiver.recv(8) == b"x"


def queue_process(cluster: TestCluster) -> int:
    """Return the PID of the process that delays h2's incoming packets through NFQUEUE."""
    (record,) = Records(str(cluster.folder("h2"))).all()
    return record.before[1]


def test_a_delay_with_jitter_reorders_packets_without_losing_any(cluster: TestCluster) -> None:
    """The link should not appear blocked, although the delay exceeds TCP's 1 s timeout."""
    answer = partition(cluster, one_way="h1:h2", delay=timedelta(seconds=1.1), jitter="100ms")
    assert answer["round_trip_ms"]["h1"]["h2"] >= 1000
    assert answer["round_trip_ms"]["h2"]["h1"] >= 1000
    assert "reachability" not in answer

    # A host that already has a delay rejects the new one, so the other hosts roll the new one back.
    assert "--delay at a time" in errors_of(partition(cluster, code=1, isolate="h1", delay="1ms"))
    assert len(records(cluster)) == 1

    sent = [bytes([number]) for number in range(100)]
    with udp_link(cluster, "h1", "h2") as (sender, receiver):
        began = time.monotonic()
        for packet in sent:
            sender.send(packet)
        received = [receiver.recv(8)]
        assert time.monotonic() - began >= 1
        received += [receiver.recv(8) for _ in sent[1:]]
    assert sorted(received) == sent != received
    heal(cluster)


@pytest.mark.parametrize(("jitter", "delaying_host"), [(2.147, "h1"), (2.148, "h2")])
def test_jitter_that_netem_would_clamp_is_applied_with_nfqueue(
    cluster, monkeypatch, jitter, delaying_host
):
    """netem delays packets on the sender, and NFQUEUE on the receiver."""
    monkeypatch.setattr(Hosts, "call", lambda *_: True)  # the hosts support both
    spec = PartitionSpec(frozenset({("h1", "h2")}), delay=5, jitter=jitter)
    report = FaultReport(Listener(), {})
    with report.connect(cluster.inventory):
        spec = choose_backend(spec, report)
    assert [host.name for host in spec.affected_hosts(cluster.inventory)] == [delaying_host]


def test_a_delay_affects_only_the_chosen_direction_and_port(without_netem: TestCluster) -> None:
    cluster = without_netem
    answer = partition(cluster, one_way="h1:h2", port=PORT, delay=30, unmeasured=True)
    assert "round_trip_ms" not in answer
    with udp_link(cluster, "h1", "h2") as (sender, receiver):
        sender.send(b"held")
        assert is_undelayed(cluster, "h2", "h1")
        assert is_undelayed(cluster, "h1", "h3")
        assert is_undelayed(cluster, "h1", "h2", PORT + 1)
        receiver.settimeout(0)
        with pytest.raises(BlockingIOError):
            receiver.recv(8)
        heal(cluster)
        receiver.settimeout(SECONDS)
        assert receiver.recv(8) == b"held"


def test_delayed_packets_do_not_arrive_early_if_the_queue_overflows(
    without_netem: TestCluster,
) -> None:
    cluster = without_netem
    partition(cluster, one_way="h1:h2", port=PORT, delay=30, unmeasured=True)
    os.kill(queue_process(cluster), signal.SIGSTOP)
    with udp_link(cluster, "h1", "h2") as (sender, receiver):
        for _ in range(LIMIT + 1000):
            sender.send(b"x")
        assert is_undelayed(cluster, "h1", "h2", PORT + 1)
        receiver.settimeout(0)
        with pytest.raises(BlockingIOError):
            receiver.recv(8)
    heal(cluster)


def test_killing_the_queue_process_restores_the_link(without_netem: TestCluster) -> None:
    cluster = without_netem
    partition(cluster, one_way="h1:h2", delay=30, unmeasured=True)
    pid = queue_process(cluster)
    os.kill(pid, signal.SIGKILL)
    queues = "cat /proc/net/netfilter/nfnetlink_queue"
    poll(lambda: not cluster.connector("h2").run(queues).stdout)
    assert is_undelayed(cluster, "h1", "h2")
    assert "killed" in heal(cluster)["vanished"][0]["reason"]


def test_the_queue_process_exits_at_its_deadline_without_a_timer(cluster: TestCluster) -> None:
    python = cluster.folder("h2") / "env/bin/python"
    start = "from provision.agent.faults import nfqueue; print(nfqueue.start(0.1, 30, 0).pid)"
    pid = int(cluster.connector("h2").run(f"{python} -I -c '{start}'").stdout)
    poll(lambda: not processes.look(pid).is_alive)


def test_the_partition_command_fails_if_the_delay_has_no_effect(without_netem: TestCluster) -> None:
    """A NAT rule changes h1's source address, so h1's packets bypass the delay."""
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
    assert "delay had no effect" in errors_of(answer)
    # The failed delay was rolled back, but the first delay should still be active.
    assert [fault["id"] for fault in heal(cluster)["healed"]] == [first["id"]]


def test_an_interrupted_partition_command_prints_how_to_heal_the_fault(
    cluster: TestCluster,
) -> None:
    command = cluster.command("partition", "--one-way", "h1:h2", "--delay", "30", "--for", "600")
    with subprocess.Popen(command, cwd=CHECKOUT, stderr=subprocess.PIPE, text=True) as process:
        poll(lambda: records(cluster))
        process.send_signal(signal.SIGSTOP)  # otherwise it exits after measuring for 10 s
        try:
            poll(lambda: any("FL-" in rules for rules in all_rules(cluster).values()))
            process.send_signal(signal.SIGINT)
        finally:
            process.send_signal(signal.SIGCONT)
        stderr = process.communicate()[1]
    (fault,) = records(cluster)
    heal(cluster)
    assert process.returncode == 130
    assert f"fab heal --only {fault}" in stderr


def test_read_repair_does_not_mistake_a_delay_for_a_partition(cluster: TestCluster) -> None:
    partition(cluster, isolate="h2", delay="150ms", unmeasured=True)
    assert run(cluster, "read-repair")["sides"] == [["h1", "h2", "h3"]]
    heal(cluster)
