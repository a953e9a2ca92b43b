"""A temporary file on a host, through which a command there and the controller exchange large data.

The file is in a folder of the workers' user, who could replace it by a link at any moment. So it is
written, read and removed as that user, never as root.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from faultline.wc_client.hosts import JobHosts
from provision.connect.contract import Connector, ConnectorError
from provision.inventory.model import Host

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
    """Yield a file at a path that nobody else uses; remove it at the end, also after a failure."""
    path = f"{cluster.inventory.folder(host)}/jobs/{purpose}-{secrets.token_hex(4)}.tmp"
    file = HostFile(cluster.connector(host), cluster.inventory.worker_user, path)
    try:
        yield file
    finally:
        # Also remove what a killed program was writing. If the host does not answer, an earlier
        # error already says so.
        with contextlib.suppress(ConnectorError):
            command = f"rm -f {path} {path}.part {path}.*.new"
            file.connector.run(command, user=file.user, timeout=REMOVE_SECONDS)
