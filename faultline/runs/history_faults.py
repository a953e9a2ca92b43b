"""Collect the faults that the hosts recorded during a client history."""

from __future__ import annotations

import os
from typing import Any

from faultline.faults.recorded_faults import checked_history
from provision import own_namespaces
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.inventory.model import Inventory
from provision.reporting.result import Listener

#: A fault that starts this long after the last operation is assumed to belong to another test.
LATER_SECONDS = 60.0


def faults_during(
    inventory: Inventory, start: float, end: float, listener: Listener
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the faults between two Unix times, and the error for each unreadable host."""
    if _is_unprovisioned(inventory):
        listener.warn(
            f"Checking the history without faults, because cluster {inventory.cluster.name} is not"
            " provisioned. To include another cluster's faults, use --inventory."
        )
        return [], {}
    with Hosts(inventory) as hosts:
        found, failed = split_results(
            hosts.each(
                lambda host: checked_history(hosts.connector(host), inventory.folder(host), start)
            )
        )
    missing = {host: str(error) for host, error in failed.items()}
    for host, reason in missing.items():
        listener.warn(
            f"Cannot read the fault history from {host}: {reason.removeprefix(f'{host}: ')}"
        )
    later = [one for own in found.values() for one in own if one["began"] <= end + LATER_SECONDS]
    faults = [one for one in later if one["began"] <= end] or later  # all faults may have been late
    return faults, missing


def _is_unprovisioned(inventory: Inventory) -> bool:
    """Return True only if the cluster certainly has no fault records.

    An unreachable SSH host may have some, and so may a cluster that only root can see.
    """
    return (
        capabilities(inventory).is_local
        and not any(os.path.exists(inventory.cluster_folder(host)) for host in inventory.hosts)
        and not own_namespaces.hides(f"faultline/{inventory.cluster.name}")
    )
