"""Find faultline resources on this machine that are not part of the current inventory.

They may belong to another cluster that is still in use, so this module only suggests cleanup
commands and never runs them.
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cgroups.processes import all_pids
from provision.connect.factory import capabilities
from provision.connect.placement import MARK
from provision.host import namespaces
from provision.host.layout import user_comment
from provision.inventory.schema import DEFAULT_DATA, Inventory

#: The maximum number of leftovers to list per cluster.
SHOWN = 3


@dataclass(frozen=True)
class _Item:
    """A leftover namespace, directory or system user.

    It records the processes that are using the resource, and the command that removes it.
    """

    cluster: str
    text: str
    pids: Sequence[int]
    command: str


def leftovers(inventory: Inventory) -> tuple[list[str], list[tuple[str, str]]]:
    """Find namespaces, data directories and users that are not in the inventory.

    Return the names of other clusters that are still running, and a list of (description, fix)
    pairs. Each pair describes either a stopped cluster or the orphaned resources of this cluster.
    """
    by_cluster: dict[str, list[_Item]] = {}
    for item in _items(inventory):
        by_cluster.setdefault(item.cluster, []).append(item)
    own = by_cluster.pop(inventory.cluster.name, [])
    running = sorted(name for name, items in by_cluster.items() if any(i.pids for i in items))
    found = [
        (
            f"cluster {name} is not running, but still has {_summarize(items)}",
            "If it is no longer needed, run `fab destroy --inventory FILE` with its inventory."
            f" {_by_hand(items)}",
        )
        for name, items in sorted(by_cluster.items())
        if name not in running
    ]
    if own:
        text = f"part of this cluster, but not in its inventory: {_summarize(own)}"
        by_hand = "" if any(item.pids for item in own) else f" {_by_hand(own)}"
        found.insert(0, (text, f"Run `fab destroy --orphans`.{by_hand}"))
    return running, found


def _summarize(items: Sequence[_Item]) -> str:
    more = len(items) - SHOWN
    texts = [item.text for item in items[:SHOWN]]
    return ", ".join(texts) + (f", and {more} more" if more > 0 else "")


def _by_hand(items: Sequence[_Item]) -> str:
    return f"To clean up by hand: {'; '.join(item.command for item in items)}"


def _items(inventory: Inventory) -> Iterator[_Item]:
    hosts, processes = {host.name for host in inventory.hosts}, _processes()
    expected = {inventory.switch_namespace, *map(inventory.namespace, inventory.hosts)}
    for name in namespaces.existing() if os.geteuid() == 0 else ():
        if name not in expected:
            owner = name.rpartition("-")[0].removeprefix("fl-")
            yield _Item(owner, f"namespace {name}", namespaces.pids([name]), f"ip netns del {name}")
    data = inventory.hosts[0].data if capabilities(inventory).is_local else DEFAULT_DATA
    # Provisioning marks each <data>/<cluster>/<host> directory as its own.
    for folder in sorted(mark.parent for mark in Path(data).glob(f"*/*/{MARK}")):
        owner = folder.parent.name
        if owner != inventory.cluster.name or folder.name not in hosts:
            pids = [pid for pid, _, cwd in processes if f"{cwd}/".startswith(f"{folder}/")]
            unmount = f"umount {folder}/disk; " if os.path.ismount(folder / "disk") else ""
            yield _Item(owner, f"data directory {folder}", pids, f"{unmount}rm -r {folder}")
    comment = user_comment("")
    # Single-user clusters create no system users and cannot see other users' processes.
    for user in pwd.getpwall() if inventory.redis_user != "root" else ():
        owner = user.pw_gecos.removeprefix(comment)
        if user.pw_gecos.startswith(comment) and owner != inventory.cluster.name:
            pids = [pid for pid, uid, _ in processes if uid == user.pw_uid]
            yield _Item(owner, f"user {user.pw_name}", pids, f"userdel {user.pw_name}")


def _processes() -> list[tuple[int, int, str]]:
    """Return the PID, UID and working directory of each process."""
    found = []
    for pid in all_pids():
        with suppress(OSError):  # the process exited
            user, directory = os.stat(f"/proc/{pid}").st_uid, ""
            with suppress(PermissionError):  # the process belongs to another user
                directory = os.readlink(f"/proc/{pid}/cwd")
            found.append((pid, user, directory))
    return found
