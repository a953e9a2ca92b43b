"""Detect a server that passes the readiness checks of other plain-process hosts.

Such hosts share this machine's network. A server that listens on all addresses therefore answers
for every host, while the others may keep running without their port, as Tomcat does.
"""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Address

from provision.agent import socket_tables
from provision.agent.socket_tables import Endpoint
from provision.connect.factory import capabilities
from provision.inventory.schema import Host, Inventory


def are_shared(inventory: Inventory) -> bool:
    """Return True if the hosts are plain processes, which have no network of their own."""
    connector = capabilities(inventory)
    return connector.is_local and not connector.has_namespace


def problem(inventory: Inventory, host: Host) -> str:
    """Explain why a host's readiness checks cannot be trusted, or return "" if they can."""
    if not are_shared(inventory):
        return ""

    sockets = socket_tables.read(socket_tables.TCP_TABLES, [socket_tables.LISTEN])
    listeners = {socket.local.unmapped() for socket in sockets}
    wildcard_ports = {listener.port for listener in listeners if listener.address.is_unspecified}
    checks_per_port = Counter(
        role.ready_port for program in inventory.programs for role in program.roles
    )

    for program in inventory.programs_of(host):
        port = program.on(host.name).ready_port
        if port not in wildcard_ports or checks_per_port[port] == 1:
            continue

        if Endpoint(IPv4Address(host.address), port) not in listeners:
            return (
                f"A single server answers for every host on port {port}, because it listens on all"
                " addresses and these hosts share this machine's ports. Make"
                f" {program.name} listen on {{address}} only."
            )
    return ""
