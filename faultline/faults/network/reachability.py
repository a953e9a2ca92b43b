"""Measure which host reaches which, by connecting to Redis as the workers' user of each host.

A connection takes packets in both directions. A host without a Redis is reached if it refuses the
connection, and so is another port: a refusal is an answer.
"""

from __future__ import annotations

import time
from collections.abc import Container, Iterable

from provision.agent.probe import Probe, describe
from provision.connect.factory import abilities
from provision.connect.hosts import Hosts, divided
from provision.host.layout import cuts_folder
from provision.inventory.model import Host, Inventory

#: Longer than the 1 s after which the kernel sends a lost first packet again.
ANSWER_SECONDS = 1.5
#: Time limit for all hosts to be connected, seconds.
PROOF_SECONDS = 6.0
REDIS_DOWN = "Redis is not running (connection refused). Run `fab status` to see why."

#: Reasons why a host does not reach others, by their `column`; "" for those that it reaches.
Row = dict[str, str]


def probe(inventory: Inventory, host: Host, seconds: float, ports: Iterable[int] = ()) -> Probe:
    """Return the request that has a host connect to all hosts, by default to the port of Redis."""
    numbers = tuple(ports) or (inventory.redis.port,)
    return Probe(
        targets=[f"{peer.address}:{port}" for peer in inventory.hosts for port in numbers],
        seconds=seconds,
        user=inventory.worker_user,
        cuts="" if abilities(inventory).has_firewall else cuts_folder(inventory.folder(host)),
    )


def column(inventory: Inventory, host: str, port: int) -> str:
    """Return what a row calls a port of a host: h1 for that of Redis, h1:7000 for others."""
    return host if port == inventory.redis.port else f"{host}:{port}"


def of_probe(inventory: Inventory, answers: dict[str, str]) -> Row:
    """Convert the answers of a host's probe to its row."""
    hosts = {host.address: host for host in inventory.hosts}
    found = {}
    for target, answer in answers.items():
        address, _, port = target.rpartition(":")
        name = column(inventory, hosts[address].name, int(port))
        has_redis = hosts[address] in inventory.redis_hosts and name == hosts[address].name
        found[name] = _reason(answer, has_redis)
    return found


def matrix(
    hosts: Hosts, seconds: float = ANSWER_SECONDS, ports: Iterable[int] = ()
) -> tuple[dict[str, Row], dict[str, Exception]]:
    """Measure the rows of all hosts. Return them, and the errors of hosts that did not answer."""
    inventory = hosts.inventory

    def row(host: Host) -> Row:
        return of_probe(inventory, hosts.call(host, probe(inventory, host, seconds, ports)))

    return divided(hosts.each(row))


def proof(
    hosts: Hosts, ports: Iterable[int] = (), stopped: Container[str] = ()
) -> tuple[dict[str, Row], dict[str, Exception]]:
    """Repeat `matrix` until all hosts are connected, for at most PROOF_SECONDS.

    A Redis may be starting, except on the hosts where a fault keeps it `stopped`.
    """
    end = time.monotonic() + PROOF_SECONDS
    while True:
        rows, failed = matrix(hosts, ports=ports)
        cells = ((to, reason) for row in rows.values() for to, reason in row.items() if reason)
        is_final = all(to in stopped and reason == REDIS_DOWN for to, reason in cells)
        if (is_final and not failed) or time.monotonic() > end:
            return rows, failed


def missing(rows: dict[str, Row]) -> list[tuple[str, str]]:
    """Return a host and a text for each pair without a connection."""
    return [
        (a, f"Cannot reach {b}: {reason}")
        for a, reasons in rows.items()
        for b, reason in reasons.items()
        if reason
    ]


def reached_by_host(rows: dict[str, Row]) -> dict[str, dict[str, bool]]:
    """Return {from: {to: True if it is reached}}."""
    return {a: {b: not reason for b, reason in reasons.items()} for a, reasons in rows.items()}


def matrix_lines(rows: dict[str, Row]) -> list[str]:
    """Format the matrix as lines of text."""
    return table_lines(
        {a: {b: "no" if reason else "yes" for b, reason in row.items()} for a, row in rows.items()}
    )


def table_lines(rows: dict[str, dict[str, str]]) -> list[str]:
    """Format cells as lines of text: from the host of a row to that of a column.

    A host without a row did not answer, so that nothing is known from there.
    """
    if not rows:
        return []
    names = list(dict.fromkeys(name for row in rows.values() for name in row))
    lines = [["from", *names]]
    for a in dict.fromkeys([*(name.partition(":")[0] for name in names), *rows]):
        lines.append([a, *(rows.get(a, {}).get(b, "?") for b in names)])
    width = max(len(word) for line in lines for word in line) + 2
    return ["".join(word.ljust(width) for word in line).rstrip() for line in lines]


def _reason(error: str, has_redis: bool) -> str:
    if error == "ECONNREFUSED":
        return REDIS_DOWN if has_redis else ""
    return describe(error)
