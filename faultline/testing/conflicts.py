"""Find out whether two copies of a cluster would interfere with each other."""

from __future__ import annotations

import os
import pwd
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

from provision.agent.programs.process_tree import descendants
from provision.connect.factory import capabilities
from provision.connect.netns import NAMESPACES
from provision.inventory.model import Inventory

#: Absolute paths in the directories where programs usually keep their state.
STATE_PATH = re.compile(r"(?<![\w.}~])/(?:tmp|var|run|srv|mnt|dev/shm)/[^\s'\",;:]+")
#: The socket tables in /proc/net, each with the state of a socket that is waiting for clients.
LISTENING = {"tcp": "0A", "tcp6": "0A", "udp": "07", "udp6": "07"}


def obstacle(inventory: Inventory) -> str:
    """Return the reason why this process cannot use a copy of the cluster, or "" if it can."""
    if not capabilities(inventory).is_local:
        return "its hosts are remote"
    if not (capabilities(inventory).has_namespace or inventory.cluster.written):
        return f"its addresses are fixed to {inventory.cluster.subnet}"
    for host in inventory.hosts:
        with suppress(OSError):
            if (NAMESPACES / inventory.namespace(host)).samefile("/proc/self/ns/net"):
                return f"pytest is running inside {host.name}"
    for program in inventory.programs:
        for _, text in (*program.lines, *program.environment):
            for path in STATE_PATH.findall(text):
                if not (os.path.isfile(path) and os.access(path, os.X_OK)):
                    return f"{program.name} uses the fixed path {path}"
    return ""


def uses_shared_ports(inventory: Inventory, pids: Iterable[int]) -> bool:
    """Return True if a program listens on an address that is not a host's, such as 0.0.0.0.

    This only matters for plain processes. `pids` are the processes that supervisord started.
    """
    packed = (IPv4Address(host.address).packed for host in inventory.hosts)
    own = tuple(f"{int.from_bytes(address, sys.byteorder):08X}" for address in packed)
    owners = {}
    for table, listening in LISTENING.items():
        with suppress(FileNotFoundError), open(f"/proc/net/{table}") as lines:
            for _, local, _, state, _, _, _, user, _, inode, *_ in map(str.split, lines):
                if state == listening and not local.partition(":")[0].endswith(own):
                    owners[f"socket:[{inode}]"] = int(user)
    if not inventory.cluster.one_user:  # in a container, root cannot see other users' open files
        return pwd.getpwnam(inventory.worker_user).pw_uid in owners.values()
    for process in (child for pid in pids for child in descendants(pid)):
        for link in Path(f"/proc/{process.pid}/fd").glob("*"):
            with suppress(FileNotFoundError):  # it has since been closed
                if os.readlink(link) in owners:
                    return True
    return False
