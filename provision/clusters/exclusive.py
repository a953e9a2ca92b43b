"""Locks that keep two commands from changing a cluster at the same time.

A second `fab provision` or `fab destroy` fails at once. Commands that delete results have a lock of
their own, for which they wait, because scenarios and tests run them alongside other commands.

The controller locks the cluster locally. Each SSH host is locked as well, to keep out controllers
on other machines. A lock is released when its process exits, even after a crash. A lock on a host
also expires if its owner falls silent (see provision/connect/leases.py).
"""

from __future__ import annotations

import errno
import getpass
import os
import random
import shlex
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.waiting import Deadline, wait_until
from provision import own_namespaces, system_programs
from provision.connect.contract import COMMAND_CHARACTERS, ConnectionFailed
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connect.leases import Holder, Lease
from provision.inventory.schema import Host

if TYPE_CHECKING:
    from psutil import Process

#: How long to wait for another run to finish, in seconds.
ENDING_SECONDS = 2.0
#: How long to wait for the lock on the results, in seconds.
RESULTS_SECONDS = 600.0
POLL_SECONDS = 0.1
#: The suffix of each lock file on an SSH host, and who holds it. pytest has a separate lock,
#: because it provisions and destroys the cluster while it holds that lock.
PROVISIONING = "lock"
PYTEST = "pytest.lock"
RESULTS = "results.lock"
HOLDERS = {
    PROVISIONING: "provision or destroy command",
    PYTEST: "pytest process",
    RESULTS: "command that can delete results",
}
WAIT = "Wait for it to finish."
RESUME = "That process is suspended. Resume it with `fg`, or kill it to release the lock."

#: The sockets that hold this process's local locks.
_sockets: set[socket.socket] = set()


def _close_inherited_sockets() -> None:
    """Keep a forked child, such as a test's client, from holding a lock for as long as it lives."""
    for unix_socket in _sockets:
        unix_socket.close()


os.register_at_fork(after_in_child=_close_inherited_sockets)


class Locked(ProvisionError):
    """Another command holds the lock."""


@contextmanager
def results_lock(cluster: Hosts, warn: Callable[[str], None]) -> Iterator[None]:
    """Lock the results on all hosts. Raises Locked if that takes longer than RESULTS_SECONDS."""
    with _wait_for_results_lock(cluster, warn):
        yield


def _wait_for_results_lock(cluster: Hosts, warn: Callable[[str], None]) -> ExitStack:
    deadline = Deadline(RESULTS_SECONDS)
    has_warned = False
    while True:
        try:
            return _lock_results(cluster)
        except Locked as error:
            if deadline.has_passed:
                raise
            if not has_warned:
                warn(f"{error} This command will then continue.")
                has_warned = True

        # Two controllers may each have locked some of the hosts. With a random pause, one of them
        # retries first and gets them all.
        time.sleep(random.uniform(0, ENDING_SECONDS))  # noqa: S311 - not a secret


def _lock_results(cluster: Hosts) -> ExitStack:
    """Lock the results here and on every host, or nowhere. Closing the stack releases the locks."""
    inventory = cluster.inventory
    with ExitStack() as locks:
        locks.enter_context(cluster_lock(inventory.cluster.name, RESULTS))
        locks.enter_context(exclusive_hosts(cluster, list(inventory.hosts), RESULTS))
        return locks.pop_all()


@contextmanager
def exclusive_hosts(cluster: Hosts, hosts: list[Host], kind: str = PROVISIONING) -> Iterator[None]:
    """Lock the given SSH hosts during the block. Local hosts only need `cluster_lock`.

    If a host is unreachable, or its lock is lost, all of this process's commands for that host
    raise ConnectionFailed until the block ends. Raises Locked if a host is already locked.
    """
    if capabilities(cluster.inventory).is_local:
        yield
        return

    name = cluster.inventory.cluster.name
    with ExitStack() as leases:

        def lock(host: Host) -> None:
            lease = Lease(cluster.connector(host), f"/run/faultline-{name}-{host.name}.{kind}")
            leases.callback(lease.release)
            other_holder = lease.acquire(ENDING_SECONDS)  # None if the lock is now ours
            if other_holder:
                raise Locked(
                    f"{host.name}: Another {HOLDERS[kind]} is using cluster {name}."
                    f" {_explain_host_lock(other_holder)}"
                )

        # An unreachable host is not an error yet. The commands for that host will report it.
        _, errors = split_results(cluster.each(lock, hosts))
        for error in errors.values():
            if not isinstance(error, ConnectionFailed):
                raise error
        yield


def _explain_host_lock(holder: Holder) -> str:
    """Say who holds a host's lock, and how the lock will end."""
    if holder.seconds_left is None:
        return WAIT

    seconds = max(holder.seconds_left, 1)
    return (
        f"The lock is held by {holder.description}. {WAIT} If that process is gone, the lock will"
        f" expire in {seconds} s."
    )


@contextmanager
def cluster_lock(cluster: str, kind: str = PROVISIONING) -> Iterator[None]:
    """Lock a cluster on this machine. Raises Locked if it is already locked.

    The lock is an abstract socket, so it is released when the process exits and leaves no file
    behind. A child of a killed run may briefly keep the socket open, so we retry for ENDING_SECONDS
    before giving up. A suspended process keeps the lock, because nothing could stop it from
    changing local hosts when it resumes.
    """
    if not system_programs.is_linux():  # the hosts must be remote, and have their own locks
        yield
        return

    name = f"faultline/{own_namespaces.owner()}{cluster}/{kind}"
    with socket.socket(socket.AF_UNIX) as unix_socket:
        _sockets.add(unix_socket)
        try:
            is_bound = wait_until(
                lambda: _try_bind(unix_socket, name), ENDING_SECONDS, POLL_SECONDS
            )
            if not is_bound:
                holder = _explain_local_lock(name)
                raise Locked(f"Another {HOLDERS[kind]} is using cluster {cluster}. {holder}")
            yield
        finally:
            _sockets.discard(unix_socket)


def _try_bind(unix_socket: socket.socket, name: str) -> bool:
    """Bind the socket to an abstract `name`. Return False if the name is already in use."""
    try:
        unix_socket.bind(f"\0{name}")
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True


def _explain_local_lock(name: str) -> str:
    """Say which process has bound the abstract socket `name`, and how the lock will end."""
    import psutil  # noqa: PLC0415 - slow to import

    with suppress(psutil.Error, OSError):  # the process has just exited, or we may not inspect it
        for connection in psutil.net_connections("unix"):
            if connection.pid and str(connection.laddr) == f"@{name}":
                process = psutil.Process(connection.pid)
                advice = RESUME if process.status() == psutil.STATUS_STOPPED else WAIT
                return f"The lock is held by {_describe(process)}. {advice}"
    return WAIT


def file_lock_holder(path: Path) -> str:
    """Say which process has had a lock file open the longest, or return "" if that is unknown."""
    import psutil  # noqa: PLC0415 - slow to import

    real_path = os.path.realpath(path)
    processes = psutil.process_iter(["open_files", "create_time"])
    # psutil gives None for anything that we are not allowed to read.
    oldest_first = sorted(processes, key=lambda process: process.info["create_time"] or 0)

    for process in oldest_first:
        open_files = process.info["open_files"] or ()
        if any(file.path == real_path for file in open_files):
            with suppress(psutil.Error):  # it has just exited
                return f"The lock is held by {_describe(process)}."
    return ""


def _describe(process: Process) -> str:
    user = process.username()
    identity = f"process {process.pid}"
    if own_namespaces.is_only_user():
        # Every process appears to be root's here, and its ID means nothing to the user's `kill`.
        user = getpass.getuser()
        identity = "in rootless mode"

    first_line, _, _ = shlex.join(process.cmdline()).partition("\n")
    command = first_line[:COMMAND_CHARACTERS]
    started = time.strftime("%F %T %Z", time.localtime(process.create_time()))
    return f"{user} on {socket.gethostname()}, {identity} (`{command}`), running since {started}"
