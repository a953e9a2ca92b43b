"""Locks that allow one run of provision or destroy at a time.

This machine has a lock for each cluster, and each SSH host has one of its own, because controllers
on other machines do not see this machine's. A lock ends with its process, however that ends.
"""

from __future__ import annotations

import errno
import getpass
import shlex
import socket
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress

from provision import own_namespaces, system_programs
from provision.connect.contract import ConnectionFailed, ConnectorError
from provision.connect.factory import abilities
from provision.connect.hosts import Hosts
from provision.inventory.model import Host
from provision.reporting.exit_codes import CommandError

#: Seconds to wait for the end of another run.
ENDING_SECONDS = 2.0

# The holder removes the file at its end. So a lock counts only while the path still names the
# locked file; otherwise the script locks the new one.
LOCK = """
while :; do
    exec 9>>{file}
    flock -w {seconds:g} 9 || {{ echo "held by $(cat {file})"; exit 0; }}
    [ "$(stat -c %i {file} 2>/dev/null)" != "$(stat -L -c %i /proc/$$/fd/9)" ] || break
done
echo {holder}", process $$ on this host, since $(date '+%F %T')" >{file}
echo locked
exec sleep infinity
"""


class ProvisionError(CommandError):
    """Nothing can be done on any host; the message says why."""

    kind = "provision"


@contextmanager
def exclusive_hosts(cluster: Hosts, hosts: list[Host]) -> Iterator[None]:
    """Lock these hosts for this run; hosts that cannot be reached are left out.

    The lock is held by a command on the host, which ends with the connection. Raises
    ProvisionError, which names the holder of the lock. For hosts on this machine
    `cluster_lock` is enough.
    """
    if abilities(cluster.inventory).is_local:
        yield
        return
    label = cluster.inventory.cluster.name
    holder = shlex.quote(f"{getpass.getuser()} on {socket.gethostname()}")

    def path(host: Host) -> str:
        return f"/run/faultline-{label}-{host.name}.lock"

    def lock(host: Host) -> Generator[str, None, None]:
        script = LOCK.format(file=path(host), seconds=ENDING_SECONDS, holder=holder)
        lines = cluster.connector(host).stream(script)
        for line in lines:
            if line == "locked":
                return lines
            if line.startswith("held by "):
                raise ProvisionError(
                    f"{host.name}: Another provision or destroy is running for cluster {label}"
                    f" (lock {line}). Wait for it to finish."
                )
        raise ProvisionError(
            f"{host.name}: Cannot lock the host, because `flock` exited unexpectedly."
        )

    results = cluster.each(lock, hosts)
    locks = {n: lines for n, lines in results.items() if not isinstance(lines, Exception)}
    try:
        for result in results.values():
            if isinstance(result, Exception) and not isinstance(result, ConnectionFailed):
                raise result
        yield
    except KeyboardInterrupt:
        # The connections are closed, which ends the locks. The next run, or a reboot, removes the
        # empty files.
        locks.clear()
        raise
    finally:
        for name, lines in locks.items():
            with suppress(ConnectorError):
                host = cluster.inventory.host(name)
                cluster.connector(host).run(f"rm -f {path(host)}")
            lines.close()


@contextmanager
def cluster_lock(cluster: str) -> Iterator[None]:
    """Allow one run at a time for each cluster on this machine. Raises ProvisionError.

    The lock is the name of an abstract socket: it ends with the process, however that ends, and
    leaves no file. A killed run may leave a forked child that has not yet started its program, and
    holds the name until it does. So this tries for ENDING_SECONDS.
    """
    if not system_programs.is_linux():  # hosts are other machines, with locks of their own
        yield
        return
    with socket.socket(socket.AF_UNIX) as unix_socket:
        deadline = time.monotonic() + ENDING_SECONDS
        while not _try_bind(unix_socket, f"\0faultline/{own_namespaces.owner()}{cluster}"):
            if time.monotonic() > deadline:
                raise ProvisionError(
                    f"Another provision or destroy is running for cluster {cluster}. Wait for it"
                    " to finish."
                )
            time.sleep(ENDING_SECONDS / 20)
        yield


def _try_bind(unix_socket: socket.socket, name: str) -> bool:
    """Bind the socket to the name; return False while another process has it."""
    try:
        unix_socket.bind(name)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
