"""Destroy a temporary local cluster, even if the process that uses it is killed.

The cluster's lock file holds a minimal inventory, so cleaning up does not depend on the user's
files. A watchdog process shares the lock, and takes over if that process dies.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from weakref import WeakSet

import toml

from cgroups import dispositions, scopes
from faultline.cluster.dispatch.helper_python import HELPER_PYTHON
from faultline.cluster.dispatch.temporary_cluster import destroy
from faultline.imports import PREAMBLE
from faultline.testing.reservation_lock import COPY_SUFFIX, Lock, lock_path, try_lock
from faultline_common.reporting.exit_codes import CommandError
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory

#: The watchdog retries, because a command that pytest started may still be shutting down.
ATTEMPTS = 10
#: The watchdog's program. Its standard input is a pipe that closes when pytest dies. The first line
#: moves it to the background, because a debugger's stop button kills all of pytest's descendants.
#: The second line dismisses it.
WATCHDOG = f"""{PREAMBLE}
import os
sys.stdin.readline()
if os.fork() == 0 and not sys.stdin.readline():
    from {__name__} import take_over
    take_over(sys.argv[1:])
"""


@contextmanager
def destroyed_afterwards(inventory: Inventory, locks: Sequence[Lock]) -> Iterator[None]:
    """Destroy the cluster when the block exits or this process dies, keeping `locks` until then.

    The first lock must be the one for the cluster's name.
    """
    name_lock = locks[0]
    with _start_watchdog(locks) as watchdog:
        try:
            _watchdogs.add(watchdog)
            name_lock.path.write_text(_minimal_inventory(inventory))
            # The cluster survives a logout, so its watchdog must too.
            scopes.leave_login(watchdog.pid, inventory.cluster.name, "watchdog")
            _move_to_background(watchdog)
            yield
        finally:
            _destroy_described_cluster(name_lock)
            watchdog.communicate(b"\n")  # its output ends when it exits


def _start_watchdog(locks: Sequence[Lock]) -> subprocess.Popen[bytes]:
    """Start a process that inherits the locks, and calls `take_over` when this one is gone."""
    arguments = [f"{lock.descriptor}:{lock.path}" for lock in locks]
    return subprocess.Popen(
        [*HELPER_PYTHON, "-c", WATCHDOG, *arguments],
        bufsize=0,  # a buffer has a lock, which may be held when this process forks
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        pass_fds=[lock.descriptor for lock in locks],
        cwd="/",
        start_new_session=True,
        preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
    )


def _close_inherited_pipes() -> None:
    """Keep a forked child from hiding the death of its parent from the watchdogs."""
    for watchdog in _watchdogs:
        if watchdog.stdin:
            watchdog.stdin.close()


_watchdogs: WeakSet[subprocess.Popen[bytes]] = WeakSet()
os.register_at_fork(after_in_child=_close_inherited_pipes)


def _move_to_background(watchdog: subprocess.Popen[bytes]) -> None:
    assert watchdog.stdin  # noqa: S101 - narrows the type
    watchdog.stdin.write(b"\n")
    watchdog.wait()


def take_over(arguments: Sequence[str]) -> None:
    """Destroy the cluster of a killed pytest process, and release its locks.

    Each argument is a lock, as DESCRIPTOR:PATH. The file of the first lock describes the cluster.
    """
    locks = []
    for argument in arguments:
        descriptor, path = argument.split(":", 1)
        locks.append(Lock(Path(path), int(descriptor)))

    name_lock = locks[0]
    for _ in range(ATTEMPTS):  # a success empties the file, so the remaining attempts do nothing
        _destroy_described_cluster(name_lock)

    for lock in locks:
        lock.close()


def destroy_abandoned_copies() -> None:
    """Destroy any copies whose watchdog died too, for example in a reboot.

    A cluster that has its inventory's name is left alone, because the user may be using it by now.
    """
    pattern = lock_path(f"*{COPY_SUFFIX}")
    for path in pattern.parent.glob(pattern.name):
        with suppress(CommandError):
            if lock := try_lock(path):
                with closing(lock):
                    _destroy_described_cluster(lock)


def _destroy_described_cluster(lock: Lock) -> None:
    """Destroy the cluster that a lock file describes, if any, and empty the file on success."""
    if lock.is_empty:
        return

    cluster_name = load(lock.path).cluster.name
    if destroy(lock.path, cluster_name):
        lock.clear()


def _minimal_inventory(inventory: Inventory) -> str:
    """Return an inventory file with only the settings that are needed to destroy a cluster."""
    settings = {
        "name": inventory.cluster.name,
        "connection": inventory.cluster.connection,
        "python": inventory.cluster.python,
        "subnet": str(inventory.cluster.subnet),
    }
    return toml.dumps(
        {
            "cluster": {key: value for key, value in settings.items() if value},
            "workers": {"user": inventory.workers.user},
            "hosts": [{"name": host.name, "address": host.address} for host in inventory.hosts],
        }
    )
