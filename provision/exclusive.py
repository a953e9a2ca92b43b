"""Locks that prevent concurrent runs of `fab provision` and `fab destroy`.

The controller holds one lock per cluster. Each SSH host is locked as well, to keep out controllers
on other machines. A lock is released when its process exits, even after a crash. A lock on a host
also expires if its owner falls silent (see provision/connect/leases.py).
"""

from __future__ import annotations

import errno
import getpass
import os
import re
import shlex
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.waiting import wait_until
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
POLL_SECONDS = 0.1
#: The suffix of each lock file on an SSH host, and who holds it. pytest has a separate lock,
#: because it provisions and destroys the cluster while it holds that lock.
PROVISIONING, PYTEST = "lock", "pytest.lock"
HOLDERS = {PROVISIONING: "provision or destroy command", PYTEST: "pytest process"}
#: How older versions name the `sleep infinity` that holds their lock.
OLD_HOLDER = re.compile(r"process (\d+) on this host")
WAIT = "Wait for it to finish."
RESUME = "That process is suspended. Resume it with `fg`, or kill it to release the lock."


@contextmanager
def exclusive_hosts(cluster: Hosts, hosts: list[Host], kind: str = PROVISIONING) -> Iterator[None]:
    """Lock the given SSH hosts during the block. Local hosts only need `cluster_lock`.

    If a host is unreachable, or its lock is lost, all of this process's commands for that host
    raise ConnectionFailed until the block ends. Raises ProvisionError if a host is already locked.
    """
    if capabilities(cluster.inventory).is_local:
        yield
        return
    name = cluster.inventory.cluster.name
    with ExitStack() as stack:

        def lock(host: Host) -> None:
            lease = Lease(cluster.connector(host), f"/run/faultline-{name}-{host.name}.{kind}")
            stack.callback(lease.release)
            if holder := lease.acquire(ENDING_SECONDS):
                raise ProvisionError(
                    f"{host.name}: Another {HOLDERS[kind]} is using cluster {name}."
                    f" {_explain_host_lock(host, holder)}"
                )

        _, errors = split_results(cluster.each(lock, hosts))
        for error in errors.values():
            if not isinstance(error, ConnectionFailed):
                raise error
        yield


def _explain_host_lock(host: Host, holder: Holder) -> str:
    """Say who holds a host's lock, and how the lock will end."""
    if not holder.description:
        return WAIT
    advice = f"The lock is held by {holder.description}. {WAIT}"
    if holder.seconds_left is not None:
        seconds = max(holder.seconds_left, 1)
        return f"{advice} If that process is gone, the lock will expire in {seconds} s."
    if old_holder := OLD_HOLDER.search(holder.description):
        return (
            f"{advice} It comes from an older version of faultline, whose locks do not expire. If"
            f" it is no longer running, run `kill {old_holder[1]}` as root on {host.name}."
        )
    return advice


@contextmanager
def cluster_lock(cluster: str) -> Iterator[None]:
    """Lock a cluster on this machine. Raises ProvisionError if it is already locked.

    The lock is an abstract socket, so it is released when the process exits and leaves no file
    behind. A child of a killed run may briefly keep the socket open, so we retry for ENDING_SECONDS
    before giving up. A suspended process keeps the lock, because nothing could stop it from
    changing local hosts when it resumes.
    """
    if not system_programs.is_linux():  # the hosts must be remote, and have their own locks
        yield
        return
    with socket.socket(socket.AF_UNIX) as unix_socket:
        name = f"faultline/{own_namespaces.owner()}{cluster}"
        if not wait_until(lambda: _try_bind(unix_socket, name), ENDING_SECONDS, POLL_SECONDS):
            raise ProvisionError(
                f"Another provision or destroy command is using cluster {cluster}."
                f" {_explain_local_lock(name)}"
            )
        yield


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
    for process in sorted(processes, key=lambda process: process.info["create_time"] or 0):
        if any(file.path == real_path for file in process.info["open_files"] or ()):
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
    command = shlex.join(process.cmdline()).partition("\n")[0][:COMMAND_CHARACTERS]
    started = time.strftime("%F %T %Z", time.localtime(process.create_time()))
    return f"{user} on {socket.gethostname()}, {identity} (`{command}`), running since {started}"
