"""Measure which hosts can reach each other by connecting to Redis as the worker user.

A connection succeeds only if packets flow in both directions. If a host refuses a connection on a
port where Redis is not expected to be listening, the host still counts as reachable. A
remote host without Redis may have that port firewalled, so its programs' ports are tried too.

`partition --reset` looks exactly like a closed port, so a refusal does not count as an answer on
the links that such a fault covers.
"""

from __future__ import annotations

import re
import time
from collections.abc import Container, Mapping, Sequence

from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.agent.probe import Probe, describe
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import cuts_folder
from provision.inventory.schema import Host, Inventory

#: Long enough for the kernel to retransmit a lost SYN, which it does after 1 s.
ANSWER_SECONDS = 1.5
#: How long to wait for all hosts to become reachable.
PROOF_SECONDS = 6.0
REDIS_DOWN = "Redis is not running (connection refused). Run `fab status` to see why."
NO_ANSWER = "no answer (the link is blocked or very slow, or a firewall drops the port)"
RESET = "a partition is refusing connections. Run `fab heal` to end it."

#: One host's results. Maps each `column` name to the reason it is unreachable, or "" if reachable.
Row = dict[str, str]


def probe(inventory: Inventory, host: Host, seconds: float, ports: Sequence[int] = ()) -> Probe:
    """Build a request to probe the given ports (by default, the Redis port) on every host."""
    return Probe(
        targets=[
            f"{peer.address}:{port}"
            for peer in inventory.hosts
            for port in ports or _default_ports(inventory, peer)
        ],
        seconds=seconds,
        user=inventory.worker_user,
        cuts="" if capabilities(inventory).has_firewall else cuts_folder(inventory.folder(host)),
    )


def _default_ports(inventory: Inventory, host: Host) -> list[int]:
    """Return the ports on which any answer shows that a host is reachable."""
    ports = [inventory.redis.port]
    if not (capabilities(inventory).is_local or host in inventory.redis_hosts):
        for program in inventory.programs_of(host):
            if check := re.match(r"(?:tcp|http):(\d+)", program.on(host.name).ready):
                ports.append(int(check[1]))
    return list(dict.fromkeys(ports))


def column(inventory: Inventory, host: str, port: int) -> str:
    """Return a column heading, such as "h1:7000", or just "h1" for the Redis port."""
    return host if port == inventory.redis.port else f"{host}:{port}"


def of_probe(
    inventory: Inventory,
    answers: dict[str, str],
    ports: Sequence[int] = (),
    faults: Sequence[ActiveFault] = (),
) -> Row:
    """Convert a host's probe results and active faults into a row of the reachability matrix."""
    hosts = {host.address: host for host in inventory.hosts}
    row: Row = {}
    for target, answer in answers.items():
        address, _, port = target.rpartition(":")
        name = column(inventory, hosts[address].name, int(port) if ports else inventory.redis.port)
        has_redis = hosts[address] in inventory.redis_hosts and name == hosts[address].name
        if row.get(name) != "":
            is_ours = answer == "ECONNREFUSED" and is_reset(target, faults)
            row[name] = RESET if is_ours else _reason(answer, has_redis)
    return row


def is_reset(target: str, faults: Sequence[ActiveFault]) -> bool:
    """Return True if one of a host's faults refuses its connections to ADDRESS:PORT."""
    address, _, port = target.rpartition(":")
    return any(address in fault.get("resets", ()) and _covers(fault, int(port)) for fault in faults)


def has_unexplained_silence(
    inventory: Inventory, source: Host, row: Row, faults: Mapping[str, Sequence[ActiveFault]]
) -> bool:
    """Return True if a host's probe got no answer on a link that no partition blocks.

    Such a link may only be slow, or have lost a packet. `faults` has each host's active faults.
    """
    if not capabilities(inventory).has_firewall:  # nothing but a partition can silence these hosts
        return False

    def blocks(host: Host, peer: Host) -> bool:
        for fault in faults.get(host.name, ()):
            if peer.address in fault.get("blocks", ()) and _covers(fault, inventory.redis.port):
                return True
        return False

    for peer in inventory.hosts:
        is_blocked = blocks(source, peer) or blocks(peer, source)
        if row.get(peer.name) == NO_ANSWER and not is_blocked:
            return True
    return False


def _covers(fault: ActiveFault, port: int) -> bool:
    return not fault["ports"] or port in fault["ports"]


def matrix(
    hosts: Hosts, seconds: float = ANSWER_SECONDS, ports: Sequence[int] = ()
) -> tuple[dict[str, Row], dict[str, Exception]]:
    """Measure the reachability matrix. Return its rows and any errors, both keyed by host."""
    return split_results(hosts.each(lambda host: measure_row(hosts, host, seconds, ports)))


def measure_row(
    hosts: Hosts, host: Host, seconds: float = ANSWER_SECONDS, ports: Sequence[int] = ()
) -> Row:
    """Measure which hosts one host can reach. Raises ConnectorError if it does not respond."""
    answers = hosts.call(host, probe(hosts.inventory, host, seconds, ports))
    faults = hosts.call(host, ListFaults()) if "ECONNREFUSED" in answers.values() else []
    return of_probe(hosts.inventory, answers, ports, faults)


def await_connectivity(
    hosts: Hosts, ports: Sequence[int] = (), stopped: Container[str] = ()
) -> tuple[dict[str, Row], dict[str, Exception]]:
    """Measure reachability until all hosts are connected or PROOF_SECONDS have passed.

    Retrying gives Redis time to start. We do not wait for the hosts in `stopped`, because their
    Redis servers are down on purpose.
    """
    end = time.monotonic() + PROOF_SECONDS
    while True:
        rows, failed = matrix(hosts, ports=ports)
        is_final = all(to in stopped and reason == REDIS_DOWN for _, to, reason in missing(rows))
        if (is_final and not failed) or time.monotonic() > end:
            return rows, failed


def missing(rows: dict[str, Row]) -> list[tuple[str, str, str]]:
    """Return the source, destination and reason of each failed connection."""
    return [(a, b, reason) for a, row in rows.items() for b, reason in row.items() if reason]


def reached_by_host(rows: dict[str, Row]) -> dict[str, dict[str, bool]]:
    """Convert the matrix to the form {source: {destination: is_reachable}}."""
    return {a: {b: not reason for b, reason in reasons.items()} for a, reasons in rows.items()}


def matrix_lines(rows: dict[str, Row]) -> list[str]:
    """Format the reachability matrix as a table."""
    return table_lines(
        {a: {b: "no" if reason else "yes" for b, reason in row.items()} for a, row in rows.items()}
    )


def table_lines(rows: dict[str, dict[str, str]]) -> list[str]:
    """Format a table with one row per source host and one column per destination.

    A host that did not respond gets a row of question marks. The table is empty if no host
    responded.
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
    return NO_ANSWER if error == "ETIMEDOUT" else describe(error)
