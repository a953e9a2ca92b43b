"""Temporary clusters. A cluster is only ever destroyed if it was known not to exist beforehand."""

from __future__ import annotations

import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import toml

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline_common.reporting.exit_codes import UsageError, handle_hangup
from provision import own_namespaces, system_programs
from provision.connect import placement
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host, Inventory
from provision.named_inventory import open_inventory

ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
HOST_SECONDS = 60


def write_inventory(path: Path, name: str, tables: dict[str, Any], hosts: int = 3) -> None:
    """Write an inventory for a local cluster, including any extra TOML ``tables``."""
    rows = [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in range(1, hosts + 1)]
    path.write_text(toml.dumps({"cluster": {"name": name}, **tables, "hosts": rows}), "utf-8")


def enter_place_of_hosts() -> None:
    """Enter the private namespaces used for rootless clusters, if they are needed and available.

    Raises UsageError if this machine does not support local hosts.
    """
    if not system_programs.is_linux():
        raise UsageError(system_programs.NEEDS_LINUX)
    if os.geteuid() != 0 and not placement.namespace_problem():
        own_namespaces.enter_unless_root()


@dataclass
class OwnCluster:
    """A temporary cluster.

    Set ``keeps_files`` to preserve its inventory and runs, or ``keeps_hosts`` to skip cleanup
    entirely.
    """

    inventory: Path
    keeps_files: bool = False
    keeps_hosts: bool = False


@contextmanager
def own_cluster(name: str, **tables: dict[str, Any]) -> Iterator[OwnCluster]:
    """Provision a temporary cluster on this machine, and destroy it on exit.

    Raises UsageError if the name is invalid or taken, or Error if provisioning fails.
    """
    enter_place_of_hosts()
    handle_hangup()  # the hosts would survive a logout
    folder = Path(tempfile.mkdtemp(prefix="faultline-", dir="/var/tmp"))
    own, is_new = OwnCluster(folder / "inventory.toml"), False
    try:
        write_inventory(own.inventory, name, {"runs": {"folder": f"{folder}/runs"}, **tables})
        if not (is_new := is_absent(open_inventory(str(own.inventory), reaches_hosts=False))):
            raise UsageError(f"Cluster {name} already exists. Choose another name.")
        CoreCluster(own.inventory).provision()
        yield own
    finally:
        if not own.keeps_hosts:
            if is_new:
                destroy(own.inventory, name)
            if not own.keeps_files:
                shutil.rmtree(folder)


def is_absent(inventory: Inventory) -> bool:
    """Return True if no host has any part of the cluster, whether it is running or not.

    An unreachable host may have part of it, so the result is then False.
    """
    if capabilities(inventory).is_local:
        folder = Path(inventory.cluster_folder(inventory.hosts[0]))
        if os.geteuid() != 0 and folder.is_relative_to("/var/lib"):
            folder = own_namespaces.folder() / "lib" / folder.relative_to("/var/lib")
        if folder.exists():
            return False
        hosts = CoreCluster(inventory.path).run("status", codes=(0, 1, 2)).get("hosts", {})
        return not any(host["processes"] for host in hosts.values())
    with Hosts(inventory, may_differ=True) as cluster:

        def is_bare(host: Host) -> bool:
            # The users give away a cluster of this name that has a different `data` directory.
            name, connector = inventory.cluster.name, cluster.connector(host)
            script = f"[ ! -e {inventory.cluster_folder(host)} ]"
            script += f" && ! id fl-{name} && ! id fl-{name}-redis"
            return connector.run(script, check=False, timeout=HOST_SECONDS).exit_code == 0

        return all(result is True for result in cluster.each(is_bare).values())


def destroy(inventory: Path, name: str) -> bool:
    """Destroy the cluster, ignoring interruptions until it is gone. Return True on success."""
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in ENDING}
    try:
        CoreCluster(inventory).destroy(yes=True)
    except Error as error:
        sys.stderr.write(f"Could not remove cluster {name}. {error}\n")
        return False
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    return True
