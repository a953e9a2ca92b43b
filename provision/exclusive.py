"""Locks that prevent concurrent runs of `fab provision` and `fab destroy`.

The controller holds one lock per cluster. Each SSH host is locked as well, to keep out controllers
on other machines. A lock is released when its process exits, even after a crash.
"""

from __future__ import annotations

import errno
import getpass
import shlex
import socket
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress

from faultline_common.reporting.exit_codes import ProvisionError
from faultline_common.waiting import wait_until
from provision import own_namespaces, system_programs
from provision.connect.contract import ConnectionFailed, ConnectorError
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host

#: How long to wait for another run to finish, in seconds.
ENDING_SECONDS = 2.0
POLL_SECONDS = 0.1
#: The suffix of each lock file on an SSH host, and who holds it. pytest has a separate lock,
#: because it provisions and destroys the cluster while it holds that lock.
PROVISIONING, PYTEST = "lock", "pytest.lock"
HOLDERS = {PROVISIONING: "provision or destroy command", PYTEST: "pytest process"}

# The holder deletes the file when it is done, so a lock is valid only if the path still refers to
# the locked file. If it does not, the script retries with the new file.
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


@contextmanager
def exclusive_hosts(cluster: Hosts, hosts: list[Host], kind: str = PROVISIONING) -> Iterator[None]:
    """Lock the given SSH hosts during the block, skipping any that are unreachable.

    Each lock is held by a remote command that exits when the connection closes. Raises
    ProvisionError if a host is already locked. Local hosts only need `cluster_lock`.
    """
    if capabilities(cluster.inventory).is_local:
        yield
        return
    label = cluster.inventory.cluster.name
    holder = shlex.quote(f"{getpass.getuser()} on {socket.gethostname()}")

    def path(host: Host) -> str:
        return f"/run/faultline-{label}-{host.name}.{kind}"

    def lock(host: Host) -> Generator[str, None, None]:
        script = LOCK.format(file=path(host), seconds=ENDING_SECONDS, holder=holder)
        lines = cluster.connector(host).stream(script)
        for line in lines:
            if line == "locked":
                return lines
            if line.startswith("held by "):
                raise ProvisionError(
                    f"{host.name}: Another {HOLDERS[kind]} is using cluster {label}"
                    f" (lock {line}). Wait for it to finish."
                )
        raise ProvisionError(
            f"{host.name}: Cannot lock the host, because `flock` exited unexpectedly."
        )

    locks, errors = split_results(cluster.each(lock, hosts))
    try:
        for error in errors.values():
            if not isinstance(error, ConnectionFailed):
                raise error
        yield
    except KeyboardInterrupt:
        # Closing the connections has released the locks. The next run or a reboot removes the
        # leftover files.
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
    """Lock a cluster on this machine. Raises ProvisionError if it is already locked.

    The lock is an abstract socket, so it is released when the process exits and leaves no file
    behind. A child of a killed run may briefly keep the socket open, so we retry for ENDING_SECONDS
    before giving up.
    """
    if not system_programs.is_linux():  # the hosts must be remote, and have their own locks
        yield
        return
    with socket.socket(socket.AF_UNIX) as unix_socket:
        name = f"\0faultline/{own_namespaces.owner()}{cluster}"
        if not wait_until(lambda: _try_bind(unix_socket, name), ENDING_SECONDS, POLL_SECONDS):
            raise ProvisionError(
                f"Another provision or destroy command is using cluster {cluster}. Wait for it to"
                " finish."
            )
        yield


def _try_bind(unix_socket: socket.socket, name: str) -> bool:
    """Bind the socket to `name`. Return False if the name is already in use."""
    try:
        unix_socket.bind(name)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
