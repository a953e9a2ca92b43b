"""Destroy a pytest process's temporary local cluster, even if that process is killed.

The cluster's lock file holds a minimal inventory, so cleaning up does not depend on the user's
files. A watchdog process shares the lock, and takes over if pytest dies.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import toml

from cgroups import dispositions, scopes
from faultline.dispatch.temporary_cluster import destroy
from faultline.imports import PREAMBLE
from faultline.testing.locks import Lock, lock_path, try_lock
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from provision.reporting.exit_codes import CommandError

#: The suffix of the lock files for extra copies of a cluster.
COPY = ".copy"
#: The watchdog retries, because a command that pytest started may still be shutting down.
ATTEMPTS = 10
WATCHDOG = f"{PREAMBLE} sys.stdin.read(); from {__name__} import take_over; take_over(sys.argv[1:])"


@contextmanager
def destroyed_afterwards(inventory: Inventory, locks: Sequence[Lock]) -> Iterator[None]:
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


def destroy_abandoned_copies() -> None:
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
