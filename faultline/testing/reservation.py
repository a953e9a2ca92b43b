"""Reserve a cluster for one pytest process, so that no other process disturbs its tests.

The first process gets the cluster that the inventory names, so that `faultline status` works while
you debug a test. Any other process gets a temporary copy with a different name, or waits for its
turn if a copy would interfere with the original.

The processes coordinate through reservation_lock.py, and cluster_watchdog.py cleans up after them.
"""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from zlib import crc32

import psutil

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.dispatch.temporary_cluster import destroy, is_absent
from faultline.testing.cluster_watchdog import destroy_abandoned_copies, destroyed_afterwards
from faultline.testing.reservation_lock import Lock, lock_copy_name, lock_path, try_lock
from faultline_common.reporting.exit_codes import DONE, FAILED, CommandError
from faultline_common.waiting import wait_until
from provision.agent import socket_tables
from provision.agent.programs.process_tree import descendants
from provision.clusters.exclusive import PYTEST, exclusive_hosts, file_lock_holder
from provision.clusters.named_inventory import open_inventory
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.host import namespaces
from provision.inventory.inventory_file import InventoryError, load
from provision.inventory.renaming import renamed
from provision.inventory.schema import Inventory

#: Absolute paths in the directories where programs usually keep their state.
STATE_PATH = re.compile(r"(?<![\w.}~])/(?:tmp|var|run|srv|mnt|dev/shm)/[^\s'\",;:]+")
#: How long to wait for another pytest process, and how much of that time passes without a message.
WAIT_SECONDS = 600
SILENT_SECONDS = 3
POLL_SECONDS = 0.1


class Reservation:
    """Exclusive use of a cluster until `cleanup` is closed.

    The cluster is then destroyed, unless it may already have existed. Messages for the user are
    passed to `say`. Raises CommandError if the inventory is invalid or the cluster stays busy.
    """

    def __init__(self, cleanup: ExitStack, path: Path | None, say: Callable[[str], None]) -> None:
        self._cleanup = cleanup
        self._say = say
        requested_inventory = open_inventory(str(path) if path else None, reaches_hosts=False)
        self._path = requested_inventory.path.absolute()
        self._name = load(self._path).cluster.name
        self._ports_lock: Lock | None = None

        self._use_name(self._name)  # ignore a name inherited from a parent pytest process
        if capabilities(self.inventory).is_local:
            self._reserve_local()
        else:
            self._reserve_remote()

    def allow_copies(self) -> None:
        """Let other processes start their copies, unless they would need this cluster's ports.

        Call this once the programs are ready, because their ports are unknown until then.
        """
        if not self._ports_lock:
            return

        status = CoreCluster(self._path).run("status", codes=(DONE, FAILED))
        processes = [process for host in status["hosts"].values() for process in host["processes"]]
        pids = [process["pid"] for process in processes]
        are_all_running = bool(pids) and all(pids)
        if are_all_running and not _uses_shared_ports(self.inventory, pids):
            self._ports_lock.release()

    def _reserve_local(self) -> None:
        destroy_abandoned_copies()

        if obstacle := obstacle_to_copying(self.inventory):
            name_lock = self._wait_for_lock(f"{self._name}.lock", obstacle)
        else:
            self._lock_ports_if_shared()
            name_lock = self._take_free_name()
        name_lock.clear()  # a killed process may have left its inventory there

        if is_absent(self.inventory):
            locks = [name_lock, self._ports_lock] if self._ports_lock else [name_lock]
            self._cleanup.enter_context(destroyed_afterwards(self.inventory, locks))

    def _lock_ports_if_shared(self) -> None:
        """Without network namespaces, keep other copies from starting until `allow_copies`."""
        if self.inventory.programs and not capabilities(self.inventory).has_namespace:
            obstacle = "its programs are still starting, or do not listen on {address} only"
            self._ports_lock = self._wait_for_lock(f"{self._name}.ports", obstacle)

    def _reserve_remote(self) -> None:
        hosts = list(self.inventory.hosts)
        machines = sorted((host.ssh_address, host.port) for host in hosts)
        machines_checksum = crc32(repr(machines).encode())
        lock_name = f"{self._name}.{machines_checksum:x}.lock"
        self._wait_for_lock(lock_name, obstacle_to_copying(self.inventory))

        # Other users and other controllers can only see locks on the hosts.
        connections = self._cleanup.enter_context(Hosts(self.inventory, may_differ=True))
        self._cleanup.enter_context(exclusive_hosts(connections, hosts, PYTEST))

        if is_absent(self.inventory):
            self._cleanup.callback(self._destroy_remote)

    def _destroy_remote(self) -> None:
        """Destroy the cluster, unless the inventory has been edited and may describe another."""
        with suppress(InventoryError):
            current = load(self._path)
            if current.cluster.name == self._name and current.hosts == self.inventory.hosts:
                destroy(self._path, self._name)
                return

        self._say(
            f"Cluster {self._name} was not destroyed, because {self._path} changed during the"
            " tests. Restore the file and run `faultline destroy`."
        )

    def _take_free_name(self) -> Lock:
        """Lock and use the inventory's cluster name if it is free, or else a random one."""
        name = self._name
        lock = try_lock(lock_path(f"{name}.lock"))
        if not lock:
            name, lock = lock_copy_name(self._name)

        self._cleanup.enter_context(closing(lock))
        self._use_name(name)
        return lock

    def _use_name(self, name: str) -> None:
        """Make the inventory refer to the cluster called ``name`` while the reservation lasts."""
        self._cleanup.enter_context(renamed(self._name, name))
        self.inventory = open_inventory(str(self._path), reaches_hosts=False)

    def _wait_for_lock(self, lock_name: str, obstacle: str) -> Lock:
        """Lock a file, and explain why if that takes a while. Raises CommandError on timeout."""
        path = lock_path(lock_name)
        if lock := wait_until(lambda: try_lock(path), SILENT_SECONDS, POLL_SECONDS):
            return self._cleanup.enter_context(closing(lock))

        explanation = (
            f"Another pytest process is using cluster {self._name}, which cannot be copied because"
            f" {obstacle}. {file_lock_holder(path)}"
        ).rstrip()
        self._say(f"{explanation} Waiting for up to {WAIT_SECONDS} s.")
        if lock := wait_until(lambda: try_lock(path), WAIT_SECONDS - SILENT_SECONDS, POLL_SECONDS):
            return self._cleanup.enter_context(closing(lock))

        raise CommandError(
            f"{explanation} Gave up after {WAIT_SECONDS} s. Try again when it has finished. With"
            " pytest-xdist, pass `--dist loadgroup` to run these tests in one process."
        )


def obstacle_to_copying(inventory: Inventory) -> str:
    """Return the reason why this process cannot use a copy of the cluster, or "" if it can."""
    if not capabilities(inventory).is_local:
        return "its hosts are remote"
    if not (capabilities(inventory).has_namespace or inventory.cluster.written):
        return f"its addresses are fixed to {inventory.cluster.subnet}"

    for host in inventory.hosts:
        if namespaces.contains_this_process(inventory.namespace(host)):
            return f"pytest is running inside {host.name}"

    for program in inventory.programs:
        for text in inventory.settings_of(program):
            if path := find_state_path(text):
                return f"{program.name} uses the fixed path {path}"
    return ""


def find_state_path(text: str, pattern: re.Pattern[str] = STATE_PATH) -> str | None:
    """Return the first absolute path in a command or setting where a program may keep its state."""
    for match in pattern.finditer(text):
        path = match.group()
        is_executable = os.path.isfile(path) and os.access(path, os.X_OK)
        if not is_executable:
            return path
    return None


def _uses_shared_ports(inventory: Inventory, pids: Iterable[int]) -> bool:
    """Return True if a program listens on an address that is not a host's, such as 0.0.0.0.

    This only matters for plain processes. `pids` are the processes that supervisord started.
    """
    servers = socket_tables.read(socket_tables.TCP_TABLES, [socket_tables.LISTEN])
    servers += socket_tables.read(socket_tables.UDP_TABLES, [socket_tables.UNCONNECTED])

    host_addresses = {IPv4Address(host.address) for host in inventory.hosts}
    shared = [server for server in servers if server.local.unmapped().address not in host_addresses]

    if not inventory.cluster.one_user:  # in a container, root cannot see other users' open files
        worker_uid = pwd.getpwnam(inventory.worker_user).pw_uid
        return any(server.uid == worker_uid for server in shared)

    endpoints = {server.local for server in shared}
    members = [process for pid in pids for process in descendants(pid)]
    return any(endpoints & _local_endpoints(member.pid) for member in members)


def _local_endpoints(pid: int) -> set[socket_tables.Endpoint]:
    """Return the addresses and ports of a process's TCP and UDP sockets."""
    with suppress(psutil.Error):  # it has exited
        addresses = [socket.laddr for socket in psutil.Process(pid).net_connections()]
        return {socket_tables.Endpoint(ip_address(ip), port) for ip, port in addresses}
    return set()
