"""Interpret the options that select replicas, such as --host, --each, --from and --to."""

from typing import NamedTuple

from faultline.cluster.commands.option_types import Several
from faultline_common.reporting.exit_codes import UsageError
from provision.clusters.named_inventory import named_hosts
from provision.inventory.schema import Host, Inventory


def replica_names(inventory: Inventory, flag: str, value: Several) -> list[str]:
    """Return the replica names given in an option, or [] if the option is not set."""
    if value is None:
        return []
    return [host.name for host in named_hosts(inventory, flag, value, inventory.replicas)]


class ReplicaQuery(NamedTuple):
    replicas: list[Host]
    #: True to query all the replicas. Otherwise, the first one that responds is enough.
    side_by_side: bool


def replicas_to_query(inventory: Inventory, host: Several, each: bool) -> ReplicaQuery:
    """Interpret --host and --each. Naming several hosts implies --each."""
    if host is not None and each:
        raise UsageError("--host and --each cannot be used together.")

    replicas = named_hosts(inventory, "--host", host, inventory.replicas)
    names_several = host is not None and len(replicas) > 1
    return ReplicaQuery(replicas, side_by_side=each or names_several)
