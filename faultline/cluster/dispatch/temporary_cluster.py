"""Temporary clusters. A cluster is only ever destroyed if it was known not to exist beforehand."""

from __future__ import annotations

import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import toml

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline_common.reporting.exit_codes import DONE, FAILED, UNKNOWN, UsageError, handle_hangup
from faultline_common.reporting.output import print_text
from provision import own_namespaces, system_programs
from provision.clusters.named_inventory import open_inventory
from provision.connect import placement
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host, Inventory

#: The signals that would stop this program before it has removed its cluster.
TERMINATION_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
#: How long a remote host gets to say whether it has any part of a cluster.
HOST_TIMEOUT_SECONDS = 60


def write_inventory(path: Path, name: str, tables: Mapping[str, object], hosts: int = 3) -> None:
    """Write an inventory for a local cluster, including any extra TOML ``tables``."""
    host_tables = [
        {"name": f"h{number}", "address": f"198.18.0.{number}"} for number in range(1, hosts + 1)
    ]
    document = {"cluster": {"name": name}, **tables, "hosts": host_tables}
    path.write_text(toml.dumps(document), "utf-8")


def enter_host_namespaces() -> None:
    """Enter the private namespaces used for rootless clusters, if they are needed and available.

    Raises UsageError if this machine does not support local hosts.
    """
    if not system_programs.is_linux():
        raise UsageError(system_programs.NEEDS_LINUX)
    if os.geteuid() != 0 and not placement.namespace_problem():
        own_namespaces.enter_unless_root()


@dataclass
class TemporaryCluster:
    """A temporary cluster.

    Set ``keeps_files`` to preserve its inventory and runs, or ``keeps_hosts`` to skip cleanup
    entirely.
    """

    inventory: Path
    keeps_files: bool = False
    keeps_hosts: bool = False


@contextmanager
def temporary_cluster(name: str, **tables: Mapping[str, object]) -> Iterator[TemporaryCluster]:
    """Provision a temporary cluster on this machine, and destroy it on exit.

    Raises UsageError if the name is invalid or taken, or Error if provisioning fails.
    """
    enter_host_namespaces()
    handle_hangup()  # clean up on logout too, or the hosts would keep running

    folder = Path(tempfile.mkdtemp(prefix="faultline-", dir="/var/tmp"))
    cluster = TemporaryCluster(folder / "inventory.toml")
    try:
        write_inventory(cluster.inventory, name, {"runs": {"folder": f"{folder}/runs"}, **tables})
        inventory = open_inventory(str(cluster.inventory), reaches_hosts=False)
        if not is_absent(inventory):
            raise UsageError(f"Cluster {name} already exists. Choose another name.")
    except BaseException:
        shutil.rmtree(folder)
        raise

    # The name was free, so any hosts that exist from here on are ours to destroy.
    try:
        CoreCluster(cluster.inventory).provision()
        yield cluster
    finally:
        _clean_up(cluster, name, folder)


def _clean_up(cluster: TemporaryCluster, name: str, folder: Path) -> None:
    """Remove a temporary cluster's hosts and files, except for what the caller wants to keep."""
    if cluster.keeps_hosts:
        return

    destroy(cluster.inventory, name)
    if not cluster.keeps_files:
        shutil.rmtree(folder)


def is_absent(inventory: Inventory) -> bool:
    """Return True if no host has any part of the cluster, whether it is running or not.

    An unreachable host may have part of it, so the result is then False.
    """
    if capabilities(inventory).is_local:
        return _is_absent_locally(inventory)
    return _is_absent_remotely(inventory)


def _is_absent_locally(inventory: Inventory) -> bool:
    """Return True if this machine has neither the cluster's directory nor any of its processes."""
    if local_path(inventory.cluster_folder(inventory.hosts[0])).exists():
        return False

    status = CoreCluster(inventory.path).run("status", codes=(DONE, FAILED, UNKNOWN))
    hosts = status.get("hosts", {})
    return not any(host["processes"] for host in hosts.values())


def local_path(path_on_host: str) -> Path:
    """Return the path at which this process finds a file of a local host."""
    path = Path(path_on_host)
    if os.geteuid() != 0 and path.is_relative_to("/var/lib"):
        # The hosts of an ordinary user have a private /var/lib.
        return own_namespaces.folder() / "lib" / path.relative_to("/var/lib")
    return path


def _is_absent_remotely(inventory: Inventory) -> bool:
    """Return True if every host confirms that it has no part of the cluster."""
    with Hosts(inventory, may_differ=True, any_version=True) as hosts:
        outcomes = hosts.each(lambda host: _is_absent_from(host, hosts, inventory))

    # The outcome for an unreachable host is an exception, which must not count as True.
    return all(outcome is True for outcome in outcomes.values())


def _is_absent_from(host: Host, hosts: Hosts, inventory: Inventory) -> bool:
    """Return True if a remote host has neither the cluster's directory nor its user accounts."""
    name = inventory.cluster.name
    has_no_folder = f"[ ! -e {inventory.cluster_folder(host)} ]"
    # A cluster of the same name may use another `data` directory, but it has the same accounts.
    has_no_accounts = f"! id fl-{name} && ! id fl-{name}-redis"

    script = f"{has_no_folder} && {has_no_accounts}"
    result = hosts.connector(host).run(script, check=False, timeout=HOST_TIMEOUT_SECONDS)
    return result.exit_code == 0


def destroy(inventory: Path, name: str) -> bool:
    """Destroy the cluster, ignoring interruptions until it is gone. Return True on success."""
    with ignoring_termination():
        try:
            CoreCluster(inventory).destroy(yes=True)
        except Error as error:
            print_text(f"Could not remove cluster {name}. {error}", sys.stderr)
            return False
    return True


@contextmanager
def ignoring_termination() -> Iterator[None]:
    previous_handlers = {}
    for number in TERMINATION_SIGNALS:
        previous_handlers[number] = signal.signal(number, signal.SIG_IGN)

    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
