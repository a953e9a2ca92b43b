"""Temporary files for transferring large amounts of data between the controller and a host.

The worker user owns the directory and could replace a file with a symlink at any time. The files
are therefore always written, read and removed as that user, never as root.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from faultline.wc_client.job_hosts import JobHosts
from provision.connect.contract import Connector, ConnectorError
from provision.inventory.schema import Host

REMOVE_SECONDS = 30


@dataclass(frozen=True)
class HostFile:
    """A file on a host. `put` and `get` raise ConnectorError."""

    connector: Connector
    user: str
    path: str

    def put(self, content: bytes) -> None:
        self.connector.put(content, self.path, user=self.user, mode=0o600, timeout=None)

    def get(self) -> bytes:
        return self.connector.get(self.path, user=self.user, timeout=None)


@contextmanager
def host_file(cluster: JobHosts, host: Host, purpose: str) -> Iterator[HostFile]:
    """Yield a uniquely named temporary file on a host, and remove it afterwards."""
    path = f"{cluster.inventory.folder(host)}/jobs/{purpose}-{secrets.token_hex(4)}.tmp"
    file = HostFile(cluster.connector(host), cluster.inventory.worker_user, path)
    try:
        yield file
    finally:
        # Also remove partial files left by a killed command. If the host is unreachable, an earlier
        # error has already reported that.
        with contextlib.suppress(ConnectorError):
            command = f"rm -f {path} {path}.part {path}.*.new"
            file.connector.run(command, user=file.user, timeout=REMOVE_SECONDS)
