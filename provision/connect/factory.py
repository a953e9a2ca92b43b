"""Make the connector of a host in the inventory."""

from __future__ import annotations

import os

from provision.connect.contract import Connector
from provision.connect.loopback import LoopbackConnector
from provision.connect.netns import JoiningConnector, NetnsConnector
from provision.inventory.model import Host, Inventory


def abilities(inventory: Inventory) -> type[Connector]:
    """Return the class of a cluster's connectors, which states what its hosts can do."""
    if inventory.cluster.connection == "ssh":  # it has the defaults, and is slow to import
        return Connector
    return LoopbackConnector if inventory.cluster.connection == "loopback" else NetnsConnector


def connect(inventory: Inventory, host: Host) -> Connector:
    """Return a host's connector. The connection opens at its first use.

    That use may raise ConnectionFailed; for namespaces without root this function raises it.
    """
    if abilities(inventory).has_namespace:
        return NetnsConnector(host, inventory.namespace(host))
    if abilities(inventory).is_local:
        return LoopbackConnector(host)
    from provision.connect.ssh import SshConnector  # noqa: PLC0415

    return SshConnector(host, inventory.cluster.known_hosts)


def connect_from_outside(inventory: Inventory, host: Host) -> Connector:
    """Return a host's connector for a program that must not enter the user's own namespaces."""
    if abilities(inventory).has_namespace and os.geteuid() != 0:
        return JoiningConnector(host, inventory.namespace(host))
    return connect(inventory, host)
