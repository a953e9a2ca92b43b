"""Find what other clusters, and a cluster's former hosts, have left on this machine."""

from __future__ import annotations

import os
import pwd
import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from glob import glob
from pathlib import Path

import psutil

from provision.connect import placement
from provision.connect.factory import capabilities
from provision.host import namespaces
from provision.host.layout import user_comment
from provision.inventory.schema import DEFAULT_DATA, Inventory


@dataclass(frozen=True)
class Leftover:
    """A namespace, directory or system user that the inventory does not account for."""

    cluster: str
    description: str
    #: Whether any process is using it.
    is_in_use: bool
    removal_command: str


def by_cluster(inventory: Inventory) -> dict[str, list[Leftover]]:
    """Return the leftovers on this machine, by the name of the cluster that created them."""
    leftovers = [*_namespaces(inventory), *_data_folders(inventory), *_users(inventory)]

    clusters: dict[str, list[Leftover]] = {}
    for leftover in leftovers:
        clusters.setdefault(leftover.cluster, []).append(leftover)
    return clusters


def _namespaces(inventory: Inventory) -> Iterator[Leftover]:
    if os.geteuid() != 0:
        return

    expected = {inventory.namespace(host) for host in inventory.hosts}
    expected.add(inventory.switch_namespace)
    for name in namespaces.existing():
        if name not in expected:
            yield Leftover(
                cluster=namespaces.cluster_of(name),
                description=f"namespace {name}",
                is_in_use=bool(namespaces.pids([name])),
                removal_command=f"ip netns del {name}",
            )


def _data_folders(inventory: Inventory) -> Iterator[Leftover]:
    host_names = {host.name for host in inventory.hosts}
    directories = list(_working_directories())
    for folder in _host_folders(_base_folder(inventory)):
        cluster = folder.parent.name
        if cluster == inventory.cluster.name and folder.name in host_names:
            continue

        command = f"rm -r {shlex.quote(str(folder))}"
        if os.path.ismount(folder / "disk"):
            command = f"umount {folder}/disk; {command}"
        is_in_use = any(directory.is_relative_to(folder) for directory in directories)
        yield Leftover(cluster, f"data directory {folder}", is_in_use, command)


def _working_directories() -> Iterator[Path]:
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):  # it has exited, is hidden, or its path is too long
            yield Path(process.cwd())


def _host_folders(base: Path) -> list[Path]:
    """Return the <base>/<cluster>/<host> directories that provisioning has marked as ours."""
    # Path.glob would fail if another cluster were destroyed during the search.
    markers = glob(f"*/*/{placement.MARK}", root_dir=base)
    return sorted((base / marker).parent for marker in markers)


def _base_folder(inventory: Inventory) -> Path:
    """Return the directory in which local clusters keep their data."""
    if inventory.cluster.linked_data:
        return Path(inventory.cluster.linked_data)
    if capabilities(inventory).is_local:
        return Path(inventory.hosts[0].data)
    return Path(DEFAULT_DATA)


def _users(inventory: Inventory) -> Iterator[Leftover]:
    """Yield the system users that faultline created for other clusters."""
    is_single_user = inventory.redis_user == "root"
    if is_single_user:  # this mode creates no system users, and cannot see their processes
        return

    credentials = [process.info["uids"] for process in psutil.process_iter(["uids"])]
    active_uids = {uids.effective for uids in credentials if uids}

    # Each user that faultline creates has a comment: a fixed prefix, and then the cluster's name.
    comment_prefix = user_comment("")
    for user in pwd.getpwall():
        comment = user.pw_gecos
        if not comment.startswith(comment_prefix):
            continue

        cluster = comment.removeprefix(comment_prefix)
        if cluster != inventory.cluster.name:
            is_in_use = user.pw_uid in active_uids
            yield Leftover(cluster, f"user {user.pw_name}", is_in_use, f"userdel {user.pw_name}")
