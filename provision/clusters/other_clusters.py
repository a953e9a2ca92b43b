"""Find the cluster that a user meant to destroy, if it exists under another name or user."""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from glob import escape
from pathlib import Path

from faultline_common.reporting.output import sudo_command
from provision import own_namespaces
from provision.connect import placement, rosters
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connect.rosters import Project, Roster
from provision.inventory.schema import DEFAULT_DATA, Host, Inventory


@dataclass(frozen=True)
class OtherCluster:
    """A cluster that the inventory does not reach.

    `is_ours` is True if it came from this inventory, or has the same name and no known project.
    """

    description: str
    is_ours: bool


def find(cluster: Hosts) -> list[OtherCluster]:
    """Return the clusters that were, or may have been, provisioned from the inventory."""
    others = list(_with_other_names(cluster))
    if capabilities(cluster.inventory).is_local:
        others += _of_other_users(cluster.inventory)
    return others


def _with_other_names(cluster: Hosts) -> Iterator[OtherCluster]:
    """Yield the clusters that the inventory may have created before its name was changed."""
    inventory = cluster.inventory
    if inventory.cluster.is_copy:
        return

    for name, project in sorted(_projects_by_cluster(cluster).items()):
        if name == inventory.cluster.name:
            continue

        remedy = f'To remove it, set name = "{name}" under [cluster] and run `fab destroy`.'
        if not project:
            text = f"There is a cluster named {name}, which may have come from this inventory."
            yield OtherCluster(f"{text} {remedy}", is_ours=False)
        elif project.has_inventory(inventory):
            text = f"Cluster {name} was provisioned from {inventory.path}, and still exists."
            yield OtherCluster(f"{text} {remedy}", is_ours=True)


def _projects_by_cluster(cluster: Hosts) -> dict[str, Project | None]:
    """Return the project of each cluster in the data directories of the reachable hosts."""
    if capabilities(cluster.inventory).is_local:
        by_folder = _local_rosters(cluster.inventory)
    else:
        by_folder = _remote_rosters(cluster)
    # A host's directory is <data>/<cluster>/<host>.
    return {folder.parent.name: roster.project for folder, roster in by_folder.items()}


def _local_rosters(inventory: Inventory) -> dict[Path, Roster]:
    by_folder: dict[Path, Roster] = {}
    for data in {inventory.hosts[0].data, *placement.data_folders()}:
        by_folder |= rosters.on_this_machine(inventory, f"{escape(data)}/*/*")
    return by_folder


def _remote_rosters(cluster: Hosts) -> dict[Path, Roster]:
    def read(host: Host) -> str:
        command = rosters.read_command(f"{host.data}/*/*")
        return cluster.connector(host).run(command, check=False).stdout

    outputs, _errors = split_results(cluster.each(read))
    return rosters.from_output(cluster.inventory, "".join(outputs.values()))


def _of_other_users(inventory: Inventory) -> Iterator[OtherCluster]:
    """Yield any cluster of the same name that was created with different privileges.

    Without sudo, look for root's cluster. Under sudo, look for the invoking user's cluster.
    """
    name = inventory.cluster.name
    is_real_root = own_namespaces.owner() == ""  # the owner is "1000/" or similar for other users
    if not is_real_root:
        description = (
            f"Cluster {name} was created by root, and still exists. To remove it, run"
            f" `{sudo_command()}`."
        )
        yield from _in_folders(inventory, [own_namespaces.on_machine(DEFAULT_DATA)], description)
    elif user := _sudo_user():
        description = (
            f"Cluster {name} was created by {user.pw_name} without sudo, and still exists. To"
            " remove it, run `fab destroy` without sudo."
        )
        yield from _in_folders(inventory, placement.default_data_folders_of(user), description)


def _in_folders(
    inventory: Inventory, data_folders: Iterable[str], description: str
) -> Iterator[OtherCluster]:
    """Yield each cluster in the `data_folders` that has the same name as the inventory's."""
    for data in data_folders:
        folder = Path(data, inventory.cluster.name)
        if not os.path.exists(folder / placement.MARK):
            continue

        host_folders = f"{escape(str(folder))}/*"
        host_rosters = rosters.on_this_machine(inventory, host_folders).values()

        # The cluster counts as ours unless one of its hosts names another project.
        projects = [roster.project for roster in host_rosters if roster.project]
        is_ours = all(project.has_inventory(inventory) for project in projects)
        yield OtherCluster(description, is_ours)


def _sudo_user() -> pwd.struct_passwd | None:
    with suppress(KeyError, ValueError):
        if uid := int(os.environ["SUDO_UID"]):
            return pwd.getpwuid(uid)
    return None
