"""Reserve a cluster for one pytest process, so that no other process disturbs its tests.

The first process gets the cluster that the inventory names. Any other process gets a temporary copy
with a different name, or waits for its turn if a copy would interfere with the original.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from zlib import crc32

from faultline.dispatch.core_cluster import CoreCluster
from faultline.dispatch.temporary_cluster import destroy, is_absent
from faultline.testing import cleanup, conflicts
from faultline.testing.locks import Lock, lock_path, try_lock, wait_for_lock
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.exclusive import PYTEST, exclusive_hosts
from provision.inventory.model import InventoryError, load
from provision.inventory.renaming import renamed
from provision.named_inventory import open_inventory


class Reservation:
    """Exclusive use of a cluster until `stack` is closed.

    The cluster is then destroyed, unless it may already have existed. Messages for the user are
    passed to `say`. Raises CommandError if the inventory is invalid or the cluster stays busy.
    """

    def __init__(self, stack: ExitStack, path: Path | None, say: Callable[[str], None]) -> None:
        self._stack, self._say = stack, say
        self._path = open_inventory(
            str(path) if path else None, reaches_hosts=False
        ).path.absolute()
        self._name = load(self._path).cluster.name
        self._ports: Lock | None = None
        self._use(self._name)  # ignore a name inherited from a parent pytest process
        if capabilities(self.inventory).is_local:
            self._reserve_local()
        else:
            self._reserve_remote()

    def allow_copies(self) -> None:
        """Let other processes start their copies, unless they would need this cluster's ports.

        Call this once the programs are ready, because their ports are unknown until then.
        """
        if self._ports:
            hosts = CoreCluster(self._path).run("status", codes=(0, 1))["hosts"].values()
            pids = [process["pid"] for host in hosts for process in host["processes"]]
            if pids and all(pids) and not conflicts.uses_shared_ports(self.inventory, pids):
                self._ports.release()

    def _reserve_local(self) -> None:
        cleanup.destroy_abandoned_copies()
        if obstacle := conflicts.obstacle(self.inventory):
            lock = self._wait(f"{self._name}.lock", obstacle)
        else:
            if self.inventory.programs and not capabilities(self.inventory).has_namespace:
                reason = "its programs are still starting, or do not listen on {address} only"
                self._ports = self._wait(f"{self._name}.ports", reason)
            lock = self._free_name()
        os.ftruncate(lock.descriptor, 0)  # a killed process may have left its inventory there
        if is_absent(self.inventory):
            locks = [lock, self._ports] if self._ports else [lock]
            self._stack.enter_context(cleanup.destroyed_afterwards(self.inventory, locks))

    def _reserve_remote(self) -> None:
        hosts = list(self.inventory.hosts)
        machines = crc32(repr(sorted((host.ssh_address, host.port) for host in hosts)).encode())
        self._wait(f"{self._name}.{machines:x}.lock", conflicts.obstacle(self.inventory))
        # Other users and other controllers can only see locks on the hosts.
        connections = self._stack.enter_context(Hosts(self.inventory))
        self._stack.enter_context(exclusive_hosts(connections, hosts, PYTEST))
        if is_absent(self.inventory):
            self._stack.callback(self._destroy_remote)

    def _destroy_remote(self) -> None:
        """Destroy the cluster, unless the inventory has been edited and may describe another."""
        with suppress(InventoryError):
            current = load(self._path)
            if (current.cluster.name, current.hosts) == (self._name, self.inventory.hosts):
                destroy(self._path, self._name)
                return
        self._say(
            f"Cluster {self._name} was not destroyed, because {self._path} changed during the"
            " tests. Restore the file and run `faultline destroy`."
        )

    def _free_name(self) -> Lock:
        """Lock and use the inventory's cluster name if it is free, or else a random one."""
        name, suffix = self._name, ".lock"
        while not (lock := try_lock(lock_path(name + suffix))):
            name, suffix = f"{self._name[:6]}-{secrets.randbits(20):05x}", cleanup.COPY
        self._stack.enter_context(closing(lock))
        self._use(name)
        return lock

    def _use(self, name: str) -> None:
        self._stack.enter_context(renamed(self._name, name))
        self.inventory = open_inventory(str(self._path), reaches_hosts=False)

    def _wait(self, file: str, obstacle: str) -> Lock:
        reason = (
            f"Another pytest process is using cluster {self._name}, which cannot be copied because"
            f" {obstacle}."
        )
        return self._stack.enter_context(closing(wait_for_lock(lock_path(file), reason, self._say)))
