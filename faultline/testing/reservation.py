"""Reserve a cluster for one pytest process, so that no other process disturbs its tests.

The first process gets the cluster that the inventory names, so that `faultline status` works while
you debug a test. Any other process gets a temporary copy with a different name, or waits for its
turn if a copy would interfere with the original.

Lock files coordinate one user's pytest processes on this machine. Unlike sockets and /run, the
temporary directory looks the same from every namespace, so these locks also work under `fab exec`.

A temporary local cluster is destroyed even if its pytest process is killed. The cluster's lock file
holds a minimal inventory, so cleaning up does not depend on the user's files. A watchdog process
shares the lock, and takes over if pytest dies.
"""

from __future__ import annotations

import os
import pwd
import re
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from zlib import crc32

import toml

from cgroups import dispositions, scopes
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.dispatch.temporary_cluster import destroy, is_absent
from faultline.imports import PREAMBLE
from faultline_common.files import file_locks
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.waiting import wait_until
from provision import own_namespaces
from provision.agent import socket_tables
from provision.agent.programs.process_tree import descendants
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.connect.local_connectors import NAMESPACES
from provision.exclusive import PYTEST, exclusive_hosts, file_lock_holder
from provision.inventory.inventory_file import InventoryError, load
from provision.inventory.renaming import renamed
from provision.inventory.schema import Inventory
from provision.named_inventory import open_inventory

#: Absolute paths in the directories where programs usually keep their state.
STATE_PATH = re.compile(r"(?<![\w.}~])/(?:tmp|var|run|srv|mnt|dev/shm)/[^\s'\",;:]+")
#: The suffix of the lock files for extra copies of a cluster.
COPY = ".copy"
#: The watchdog retries, because a command that pytest started may still be shutting down.
ATTEMPTS = 10
WATCHDOG = f"{PREAMBLE} sys.stdin.read(); from {__name__} import take_over; take_over(sys.argv[1:])"
WAIT_SECONDS, SILENT_SECONDS, POLL_SECONDS = 600, 3, 0.1


class Reservation:
    """Exclusive use of a cluster until `stack` is closed.

    The cluster is then destroyed, unless it may already have existed. Messages for the user are
    passed to `say`. Raises CommandError if the inventory is invalid or the cluster stays busy.
    """

    def __init__(self, stack: ExitStack, path: Path | None, say: Callable[[str], None]) -> None:
        self._stack, self._say = stack, say
        named = open_inventory(str(path) if path else None, reaches_hosts=False)
        self._path = named.path.absolute()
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
            if pids and all(pids) and not _uses_shared_ports(self.inventory, pids):
                self._ports.release()

    def _reserve_local(self) -> None:
        _destroy_abandoned_copies()
        if reason := obstacle(self.inventory):
            lock = self._wait(f"{self._name}.lock", reason)
        else:
            if self.inventory.programs and not capabilities(self.inventory).has_namespace:
                reason = "its programs are still starting, or do not listen on {address} only"
                self._ports = self._wait(f"{self._name}.ports", reason)
            lock = self._free_name()
        os.ftruncate(lock.descriptor, 0)  # a killed process may have left its inventory there
        if is_absent(self.inventory):
            locks = [lock, self._ports] if self._ports else [lock]
            self._stack.enter_context(_destroyed_afterwards(self.inventory, locks))

    def _reserve_remote(self) -> None:
        hosts = list(self.inventory.hosts)
        machines = crc32(repr(sorted((host.ssh_address, host.port) for host in hosts)).encode())
        self._wait(f"{self._name}.{machines:x}.lock", obstacle(self.inventory))
        # Other users and other controllers can only see locks on the hosts.
        connections = self._stack.enter_context(Hosts(self.inventory, may_differ=True))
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
            name, suffix = f"{self._name[:6]}-{secrets.randbits(20):05x}", COPY
        self._stack.enter_context(closing(lock))
        self._use(name)
        return lock

    def _use(self, name: str) -> None:
        self._stack.enter_context(renamed(self._name, name))
        self.inventory = open_inventory(str(self._path), reaches_hosts=False)

    def _wait(self, file: str, cause: str) -> Lock:
        """Lock a file, and explain why if that takes a while. Raises CommandError on timeout."""
        reason = (
            f"Another pytest process is using cluster {self._name}, which cannot be copied because"
            f" {cause}."
        )
        path = lock_path(file)
        if not (lock := wait_until(lambda: try_lock(path), SILENT_SECONDS, POLL_SECONDS)):
            reason = f"{reason} {file_lock_holder(path)}".rstrip()
            self._say(f"{reason} Waiting for up to {WAIT_SECONDS} s.")
            lock = wait_until(lambda: try_lock(path), WAIT_SECONDS - SILENT_SECONDS, POLL_SECONDS)
        if not lock:
            raise CommandError(
                f"{reason} Gave up after {WAIT_SECONDS} s. Try again when it has finished. With"
                " pytest-xdist, pass `--dist loadgroup` to run these tests in one process."
            )
        return self._stack.enter_context(closing(lock))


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

    link_targets = {server.link_target for server in shared}
    return any(_has_open_file(pid, link_targets) for pid in pids)


def _has_open_file(pid: int, link_targets: set[str]) -> bool:
    """Return True if a descendant of a process has one of these files or sockets open."""
    for process in descendants(pid):
        for link in Path(f"/proc/{process.pid}/fd").glob("*"):
            with suppress(FileNotFoundError):  # it has since been closed
                if os.readlink(link) in link_targets:
                    return True
    return False


@contextmanager
def _destroyed_afterwards(inventory: Inventory, locks: Sequence[Lock]) -> Iterator[None]:
    """Destroy the cluster when the block exits or this process dies, keeping `locks` until then.

    The first lock must be the one for the cluster's name.
    """
    locks[0].path.write_text(_minimal_inventory(inventory))
    with subprocess.Popen(
        [sys.executable, "-P", "-c", WATCHDOG, *(f"{one.descriptor}:{one.path}" for one in locks)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        pass_fds=[lock.descriptor for lock in locks],
        cwd="/",
        start_new_session=True,
        preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
    ) as watchdog:
        try:
            # The cluster survives a logout, so its watchdog must too.
            scopes.leave_login(watchdog.pid, inventory.cluster.name, "watchdog")
            yield
        finally:
            _destroy(locks[0])
            watchdog.kill()


def take_over(arguments: Sequence[str]) -> None:
    """Clean up after a killed pytest process. Each argument is a lock, as DESCRIPTOR:PATH."""
    pairs = (argument.split(":", 1) for argument in arguments)
    locks = [Lock(Path(path), int(descriptor)) for descriptor, path in pairs]
    for _ in range(ATTEMPTS):
        _destroy(locks[0])
    for lock in locks:
        lock.close()


def _destroy_abandoned_copies() -> None:
    """Destroy any copies whose watchdog died too, for example in a reboot.

    A cluster that has its inventory's name is left alone, because the user may be using it by now.
    """
    pattern = lock_path(f"*{COPY}")
    for path in pattern.parent.glob(pattern.name):
        with suppress(CommandError):
            if lock := try_lock(path):
                with closing(lock):
                    _destroy(lock)


def _destroy(lock: Lock) -> None:
    """Destroy the cluster that a lock file describes, if any, and empty the file on success."""
    if os.fstat(lock.descriptor).st_size and destroy(lock.path, load(lock.path).cluster.name):
        os.ftruncate(lock.descriptor, 0)


def _minimal_inventory(inventory: Inventory) -> str:
    settings = {key: getattr(inventory.cluster, key) for key in ("name", "connection", "python")}
    cluster = {key: value for key, value in settings.items() if value}
    return toml.dumps(
        {
            "cluster": cluster | {"subnet": str(inventory.cluster.subnet)},
            "workers": {"user": inventory.workers.user},
            "hosts": [{"name": host.name, "address": host.address} for host in inventory.hosts],
        }
    )


@dataclass(frozen=True)
class Lock:
    """A locked file. Deleting the file releases the lock, even if a child process inherited it."""

    path: Path
    descriptor: int

    @property
    def is_held(self) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self.descriptor), self.path.lstat())
        return False

    def release(self) -> None:
        if self.is_held:
            self.path.unlink()

    def close(self) -> None:
        """Close the file. Delete it too, unless it still describes a cluster to clean up."""
        if not os.fstat(self.descriptor).st_size:
            self.release()
        os.close(self.descriptor)


def lock_path(name: str) -> Path:
    directory = "/var/tmp" if os.access("/var/tmp", os.W_OK) else "/tmp"  # noqa: S108
    return Path(directory, f"faultline-pytest-{own_namespaces.owner().rstrip('/') or 0}-{name}")


def try_lock(path: Path) -> Lock | None:
    """Lock a file, or return None if it is busy. Raises CommandError if it cannot be used."""
    try:
        lock = Lock(path, os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600))
    except OSError as error:
        raise CommandError(
            f"Cannot open the lock file {path}: {error.strerror}. Check its permissions."
        ) from None
    if os.fstat(lock.descriptor).st_uid != os.geteuid():
        os.close(lock.descriptor)
        raise CommandError(f"The lock file {path} belongs to another user. Remove it.")
    if file_locks.try_lock(lock.descriptor) and lock.is_held:
        return lock
    os.close(lock.descriptor)
    return None
