"""Create the right connector for a host."""

from __future__ import annotations

import os

from provision.connect.contract import Connector
from provision.connect.local_connectors import JoiningConnector, LoopbackConnector, NetnsConnector
from provision.inventory.schema import Host, Inventory


def capabilities(inventory: Inventory) -> type[Connector]:
    """Return a connector class whose flags describe what the cluster's hosts support."""
    # SshConnector uses the default flags and is slow to import.
    if inventory.cluster.connection == "ssh":
        return Connector
    return LoopbackConnector if inventory.cluster.connection == "loopback" else NetnsConnector


def connect(inventory: Inventory, host: Host) -> Connector:
    """Return a connector for a host. The connection is opened on first use.

    ConnectionFailed is normally raised on first use too, but it is raised immediately if the host
    is a namespace and this process is not root.
    """
    if capabilities(inventory).has_namespace:
        return NetnsConnector(host, inventory.namespace(host))
    if capabilities(inventory).is_local:
        return LoopbackConnector(host)
    from provision.connect.ssh import SshConnector  # noqa: PLC0415

    return SshConnector(host, inventory.cluster.known_hosts)


def connect_from_outside(inventory: Inventory, host: Host) -> Connector:
    """Return a connector that can be used from outside the cluster's user namespace."""
    if capabilities(inventory).has_namespace and os.geteuid() != 0:
        return JoiningConnector(host, inventory.namespace(host))
    return connect(inventory, host)
