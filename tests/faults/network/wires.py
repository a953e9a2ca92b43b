"""What tests check: packets one way, connections, and rules inside the hosts of a cluster."""

from __future__ import annotations

import secrets
import select
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

import faultline
from faultline.faults.network.reachability import matrix
from provision.connect.hosts import Hosts
from tests.end_to_end.support import inside
from tests.netns import TestCluster

PORT = 40404  # of a socket that only a test has, in its own namespace
CONNECT_TIMEOUT = 0.4
ROUNDS = 2
PACKETS = 3


def one_way(cluster: TestCluster) -> set[tuple[str, str]]:
    """The (sender, receiver) for which packets arrive, seen by datagrams that nobody answers.

    Where some are missing it is tried again: a busy machine may be late with any one of them.
    """
    found: set[tuple[str, str]] = set()
    for _ in range(ROUNDS):
        found |= _arrived(cluster)
        if len(found) == len(cluster.inventory.hosts) * (len(cluster.inventory.hosts) - 1):
            break
    return found


def _arrived(cluster: TestCluster) -> set[tuple[str, str]]:
    inventory = cluster.inventory
    receivers, senders = {}, {}
    tag = secrets.token_bytes(4)
    try:
        for host in inventory.hosts:
            with inside(inventory.namespace(host)):
                receivers[host.name] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                receivers[host.name].bind((host.address, PORT))
                senders[host.name] = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        for _ in range(PACKETS):
            for name, sender in senders.items():
                for host in inventory.hosts:
                    if host.name != name:
                        sender.sendto(tag + name.encode(), (host.address, PORT))
        found = set()
        names = {receiver: name for name, receiver in receivers.items()}
        while ready := select.select(names, [], [], CONNECT_TIMEOUT)[0]:
            for receiver in ready:
                packet = receiver.recv(64)
                if packet.startswith(tag):
                    found.add((packet[4:].decode(), names[receiver]))
        return found
    finally:
        for opened in (*receivers.values(), *senders.values()):
            opened.close()


def missing(cluster: TestCluster) -> set[tuple[str, str]]:
    """The (from, to) without a connection, for the workers' user."""
    with Hosts(cluster.inventory) as hosts:
        rows, failed = matrix(hosts, 0.5)
    assert not failed
    return {(a, b) for a, row in rows.items() for b, reason in row.items() if reason}


def rules(cluster: TestCluster, host: str) -> str:
    """All firewall rules and queues of a host, as the kernel lists them."""
    command = "for ip in iptables ip6tables; do $ip -w -S; $ip -w -t mangle -S; done; tc qdisc show"
    return cluster.connector(host).run(command).stdout


def all_rules(cluster: TestCluster) -> dict[str, str]:
    return {host.name: rules(cluster, host.name) for host in cluster.inventory.hosts}


def partition(cluster: TestCluster, code: int = 0, **shape: Any) -> dict[str, Any]:
    """Begin a partition that is in force for longer than any test takes."""
    return _answer(
        partial(faultline.Cluster(cluster.path).partition, **{"for_": 600, **shape}), code
    )


def heal(cluster: TestCluster, only: str | None = None, code: int = 0) -> dict[str, Any]:
    return _answer(partial(faultline.Cluster(cluster.path).heal, only=only), code)


def _answer(command: Callable[[], Any], code: int) -> dict[str, Any]:
    if not code:
        return dict(command())
    with pytest.raises(faultline.Error) as failed:
        command()
    assert failed.value.exit_code == code
    return failed.value.answer
