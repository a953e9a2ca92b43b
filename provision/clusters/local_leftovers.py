"""Find what other clusters, and a cluster's former hosts, have left on this machine."""

from __future__ import annotations

import os
import pwd
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from glob import glob
from pathlib import Path

from cgroups.processes import all_pids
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


@dataclass(frozen=True)
class _Process:
    uid: int
    #: The working directory, or "" if we may not see it.
    directory: str

    def works_in(self, folder: Path) -> bool:
        return f"{self.directory}/".startswith(f"{folder}/")


def by_cluster(inventory: Inventory) -> dict[str, list[Leftover]]:
    """Return the leftovers on this machine, by the name of the cluster that created them."""
    processes = _processes()
    leftovers = [
        *_namespaces(inventory),
        *_data_folders(inventory, processes),
        *_users(inventory, processes),
    ]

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


def _data_folders(inventory: Inventory, processes: Sequence[_Process]) -> Iterator[Leftover]:
    host_names = {host.name for host in inventory.hosts}
    for folder in _host_folders(_base_folder(inventory)):
        cluster = folder.parent.name
        if cluster == inventory.cluster.name and folder.name in host_names:
            continue

        command = f"rm -r {shlex.quote(str(folder))}"
        if os.path.ismount(folder / "disk"):
            command = f"umount {folder}/disk; {command}"
        is_in_use = any(process.works_in(folder) for process in processes)
        yield Leftover(cluster, f"data directory {folder}", is_in_use, command)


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


def _users(inventory: Inventory, processes: Sequence[_Process]) -> Iterator[Leftover]:
    """Yield the system users that faultline created for other clusters."""
    is_single_user = inventory.redis_user == "root"
    if is_single_user:  # this mode creates no system users, and cannot see their processes
        return

    # Each user that faultline creates has a comment: a fixed prefix, and then the cluster's name.
    comment_prefix = user_comment("")
    for user in pwd.getpwall():
        comment = user.pw_gecos
        if not comment.startswith(comment_prefix):
            continue

        cluster = comment.removeprefix(comment_prefix)
        if cluster != inventory.cluster.name:
            is_in_use = any(process.uid == user.pw_uid for process in processes)
            yield Leftover(cluster, f"user {user.pw_name}", is_in_use, f"userdel {user.pw_name}")


def _processes() -> list[_Process]:
    processes = []
    for pid in all_pids():
        with suppress(OSError):  # the process has exited
            uid = os.stat(f"/proc/{pid}").st_uid
            processes.append(_Process(uid, _working_directory(pid)))
    return processes


def _working_directory(pid: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/cwd")
    except PermissionError:  # the process belongs to another user
        return ""
