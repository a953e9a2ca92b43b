"""Break etcd on a fixed plan, then at random. The tests pass because etcd stays linearizable."""

import time

from etcd3gw import Etcd3Client, exceptions


def client(history, host):
    etcd = Etcd3Client(host.address, timeout=1)
    for value in history.values():
        with history.read("x") as read:
            read.value = (etcd.get("x") or [None])[0]
        with history.write("x", value):
            etcd.put("x", value)


def test_etcd_is_linearizable(faultline_cluster):
    cluster = faultline_cluster
    with cluster.clients(client, per_host=2, no_answer=exceptions.Etcd3Exception) as history:
        for host in cluster.addresses:
            with cluster.partition(isolate=host):
                time.sleep(2)
            with cluster.kill(host=host, for_=60):
                time.sleep(2)
            cluster.wait_ready()
    assert history.judge()


def is_leader(host):
    status = Etcd3Client(host.address, timeout=1).status()
    return status.get("leader") == status["header"]["member_id"]


def test_etcd_survives_anything(faultline_cluster):
    assert faultline_cluster.chaos(
        clients=client, leader=is_leader, no_answer=exceptions.Etcd3Exception
    )


def test_members_can_leave_and_rejoin(faultline_cluster):
    assert faultline_cluster.chaos(
        clients=client,
        leader=is_leader,
        faults=["partition", "leave"],
        no_answer=exceptions.Etcd3Exception,
    )
