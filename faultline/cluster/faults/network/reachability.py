"""Measure which hosts can reach each other by connecting to Redis as the worker user.

A connection succeeds only if packets flow in both directions. If a host refuses a connection on a
port where Redis is not expected to be listening, the host still counts as reachable. A
remote host without Redis may have that port firewalled, so its programs' ports are tried too.

`partition --reset` looks exactly like a closed port, so a refusal does not count as an answer on
the links that such a fault covers.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from faultline.cluster.faults.network.topology import Cuts
from faultline_common.waiting import Deadline
from provision.agent.faults.engine import ActiveFault, ListFaults
from provision.agent.probe import Probe, describe
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.host.layout import cuts_folder
from provision.inventory.schema import Host, Inventory

#: Long enough for the kernel to retransmit a lost SYN, which it does after 1 s.
ANSWER_SECONDS = 1.5
#: How long to wait for all hosts to become reachable.
CONNECTIVITY_SECONDS = 6.0
#: A program's readiness check that connects to a port, such as "tcp:7000" or "http:7000/health".
PORT_CHECK = re.compile(r"(?:tcp|http):(?P<port>\d+)")

# The most common outcomes of a connection attempt. Any text is a reason why the attempt failed.
REACHABLE = ""
REDIS_DOWN = "Redis is not running (connection refused). Run `fab status` to see why."
NO_ANSWER = "no answer (the link is blocked or very slow, or a firewall drops the port)"
RESET = "a partition is refusing connections. Run `fab heal` to end it."

#: One host's outcomes, by `column_name`. Each is REACHABLE, or the reason why it is unreachable.
Row = dict[str, str]


class BrokenLink(NamedTuple):
    """A failed connection from the host `source` to `destination`, which is a `column_name`."""

    source: str
    destination: str
    reason: str


class Matrix(NamedTuple):
    """The row of each host that responded, and the error of each that did not, by host name."""

    rows: dict[str, Row]
    errors: dict[str, Exception]

    @property
    def broken_links(self) -> list[BrokenLink]:
        return [
            BrokenLink(source, destination, outcome)
            for source, row in self.rows.items()
            for destination, outcome in row.items()
            if outcome != REACHABLE
        ]


def measure(
    hosts: Hosts,
    seconds: float = ANSWER_SECONDS,
    ports: Sequence[int] = (),
    unawaited: Cuts = frozenset(),
) -> Matrix:
    """Have every host try to connect to every host, waiting up to `seconds` for an answer.

    The `unawaited` links only get as long as the others take, so their silence proves nothing.
    """
    outcomes = hosts.each(lambda host: measure_row(hosts, host, seconds, ports, unawaited))
    rows, errors = split_results(outcomes)
    return Matrix(rows, errors)


def measure_row(
    hosts: Hosts,
    host: Host,
    seconds: float = ANSWER_SECONDS,
    ports: Sequence[int] = (),
    unawaited: Cuts = frozenset(),
) -> Row:
    """Measure which hosts one host can reach. Raises ConnectorError if it does not respond."""
    answers = hosts.call(host, probe(hosts.inventory, host, seconds, ports, unawaited))

    # Only the host's active faults can tell a closed port from `partition --reset`.
    was_refused = "ECONNREFUSED" in answers.values()
    faults = hosts.call(host, ListFaults()) if was_refused else []
    return row_from_probe(hosts.inventory, answers, ports, faults)


def await_connectivity(
    hosts: Hosts, ports: Sequence[int] = (), stopped_hosts: Container[str] = ()
) -> Matrix:
    """Measure reachability until all hosts are connected or CONNECTIVITY_SECONDS have passed.

    Retrying gives Redis time to start. We do not wait for the `stopped_hosts`, because their Redis
    servers are down on purpose.
    """

    def is_expected(link: BrokenLink) -> bool:
        return link.destination in stopped_hosts and link.reason == REDIS_DOWN

    deadline = Deadline(CONNECTIVITY_SECONDS)
    while True:
        matrix = measure(hosts, ports=ports)
        has_recovered = not matrix.errors and all(map(is_expected, matrix.broken_links))
        if has_recovered or deadline.has_passed:
            return matrix


def probe(
    inventory: Inventory,
    host: Host,
    seconds: float,
    ports: Sequence[int] = (),
    unawaited: Cuts = frozenset(),
) -> Probe:
    """Build a request for `host` to probe the given ports (default: Redis's) on every host."""
    endpoints = []
    unawaited_endpoints = []
    for peer in inventory.hosts:
        peer_ports = ports or _default_ports(inventory, peer)
        peer_endpoints = [f"{peer.address}:{port}" for port in peer_ports]
        endpoints += peer_endpoints
        if (host.name, peer.name) in unawaited:
            unawaited_endpoints += peer_endpoints

    # Without a firewall, the probe has to look up the simulated partitions (see stalls.py).
    has_firewall = capabilities(inventory).has_firewall
    marker_folder = "" if has_firewall else cuts_folder(inventory.folder(host))
    return Probe(
        targets=endpoints,
        seconds=seconds,
        user=inventory.worker_user,
        cuts=marker_folder,
        unawaited=unawaited_endpoints,
    )


def _default_ports(inventory: Inventory, host: Host) -> list[int]:
    """Return the ports on which any answer shows that a host is reachable."""
    ports = [inventory.redis.port]
    if capabilities(inventory).is_local or host in inventory.redis_hosts:
        return ports

    # A remote host without Redis may have that port firewalled, so try its programs' ports too.
    for program in inventory.programs_of(host):
        if port_check := PORT_CHECK.match(program.on(host.name).ready):
            ports.append(int(port_check["port"]))
    return _without_duplicates(ports)


def _without_duplicates[T](items: Iterable[T]) -> list[T]:
    """Return the first occurrence of each item, in the original order."""
    return list(dict.fromkeys(items))


def column_name(inventory: Inventory, host_name: str, port: int) -> str:
    """Return the name of a destination, such as "h1:7000", or just "h1" for the Redis port."""
    return host_name if port == inventory.redis.port else f"{host_name}:{port}"


def row_from_probe(
    inventory: Inventory,
    answers: dict[str, str],
    ports: Sequence[int] = (),
    faults: Sequence[ActiveFault] = (),
) -> Row:
    """Convert a host's probe results and active faults into a row of the reachability matrix.

    `answers` maps each ADDRESS:PORT to the name of an error, or to "" if the connection succeeded.
    If the probe was for specific `ports`, each port has its own column. Otherwise, each peer has a
    single column, and an answer on any of its ports is enough.
    """
    hosts_by_address = {host.address: host for host in inventory.hosts}
    row: Row = {}
    for endpoint, error_name in answers.items():
        address, _, port = endpoint.rpartition(":")
        peer = hosts_by_address[address]

        column = column_name(inventory, peer.name, int(port)) if ports else peer.name
        if row.get(column) == REACHABLE:  # the peer has already answered on another port
            continue

        if error_name == "ECONNREFUSED" and is_reset(endpoint, faults):
            row[column] = RESET
        else:
            is_redis_column = column == column_name(inventory, peer.name, inventory.redis.port)
            expects_redis = is_redis_column and peer in inventory.redis_hosts
            row[column] = _outcome(error_name, expects_redis=expects_redis)
    return row


def _outcome(error_name: str, *, expects_redis: bool) -> str:
    """Return REACHABLE, or explain the error with which a connection attempt ended."""
    if not error_name:
        return REACHABLE
    if error_name == "ECONNREFUSED":  # the host answered, but nothing listens on the port
        return REDIS_DOWN if expects_redis else REACHABLE
    if error_name == "ETIMEDOUT":
        return NO_ANSWER
    return describe(error_name)


def is_reset(endpoint: str, faults: Sequence[ActiveFault]) -> bool:
    """Return True if one of a host's faults refuses its connections to ADDRESS:PORT."""
    address, _, port = endpoint.rpartition(":")
    return any(address in fault.resets and _covers_port(fault, int(port)) for fault in faults)


def has_unexplained_silence(
    inventory: Inventory, source: Host, row: Row, faults: Mapping[str, Sequence[ActiveFault]]
) -> bool:
    """Return True if a host's probe got no answer on a link that no partition blocks.

    Such a link may just be slow, or have lost a packet. `faults` has each host's active faults.
    """
    # On hosts without a firewall, a simulated partition is the only possible cause of silence.
    if not capabilities(inventory).has_firewall:
        return False

    port = inventory.redis.port
    silent_peers = [peer for peer in inventory.hosts if row.get(peer.name) == NO_ANSWER]
    for peer in silent_peers:
        source_blocks_peer = _blocks(faults.get(source.name, ()), peer.address, port)
        is_blocked = source_blocks_peer or _blocks(faults.get(peer.name, ()), source.address, port)
        if not is_blocked:
            return True
    return False


def _blocks(faults: Sequence[ActiveFault], address: str, port: int) -> bool:
    """Return True if one of a host's faults blocks its connections with `address` on `port`."""
    return any(address in fault.blocks and _covers_port(fault, port) for fault in faults)


def _covers_port(fault: ActiveFault, port: int) -> bool:
    covers_all_ports = not fault.ports
    return covers_all_ports or port in fault.ports


def reached_by_host(rows: dict[str, Row]) -> dict[str, dict[str, bool]]:
    """Return which links work, as {source: {destination: is_reachable}}."""
    return {
        source: {destination: _label(rows, source, destination) != "no" for destination in row}
        for source, row in rows.items()
    }


def matrix_lines(rows: dict[str, Row]) -> list[str]:
    """Format the reachability matrix as a table of "yes", "no" and "no Redis"."""
    cells = {}
    for source, row in rows.items():
        cells[source] = {destination: _label(rows, source, destination) for destination in row}
    return table_lines(cells)


def _label(rows: dict[str, Row], source: str, destination: str) -> str:
    """Tell a blocked link from one that leads to a host whose Redis is not running."""
    outcome = rows[source][destination]
    if outcome == REACHABLE:
        return "yes"

    # If the destination can connect to its own Redis, the refusal came from a firewall.
    is_redis_running = rows.get(destination, {}).get(destination) == REACHABLE
    return "no Redis" if outcome == REDIS_DOWN and not is_redis_running else "no"


def table_lines(cells: dict[str, dict[str, str]]) -> list[str]:
    """Format {source: {destination: text}} with a row per source and a column per destination.

    A host that did not respond gets a row of question marks. The table is empty if no host
    responded.
    """
    if not cells:
        return []

    destinations = _without_duplicates(name for row in cells.values() for name in row)

    # The hosts that did not respond are missing from `cells`, but they do appear as destinations.
    destination_hosts = [destination.partition(":")[0] for destination in destinations]
    sources = _without_duplicates([*destination_hosts, *cells])

    table = [["from", *destinations]]
    for source in sources:
        row = cells.get(source, {})
        texts = [row.get(destination, "?") for destination in destinations]
        table.append([source, *texts])
    return _align_columns(table)


def _align_columns(table: list[list[str]]) -> list[str]:
    """Return a line for each row of a table, with all cells padded to the same width."""
    width = max(len(cell) for line in table for cell in line)
    return ["  ".join(cell.ljust(width) for cell in line).rstrip() for line in table]
