"""Copy a file of any size between two hosts, which need not be able to reach each other."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

from provision.agent.host_files import (
    AppendChunk,
    ComputeChecksum,
    DeleteFile,
    FileRequest,
    ReadChunk,
    RenameFile,
)
from provision.connect import agent
from provision.connect.agent_pool import shared_agents
from provision.connect.contract import Connector, ConnectorError

#: How much of the file passes through the controller at a time.
CHUNK_BYTES = 2 << 20


@dataclass(frozen=True)
class RemoteFile:
    """A private file, which is only accessed as `user`. `folder` is its host's data directory."""

    connector: Connector
    folder: str
    user: str
    path: Path

    def copy_to(self, target: RemoteFile) -> None:
        """Replace `target` atomically and durably, or raise ConnectorError and leave it alone."""
        partial = replace(target, path=target.path.with_suffix(f".{secrets.token_hex(4)}.part"))
        with shared_agents():
            try:
                self._append_to(partial)
                if partial._call(ComputeChecksum) != self._call(ComputeChecksum):
                    raise ConnectorError(f"{self.path} changed while it was being copied.")
                partial._call(RenameFile, name=target.path.name)
            except ConnectorError:
                with suppress(ConnectorError):  # the first error is the one to report
                    partial._call(DeleteFile)
                raise

    def _append_to(self, target: RemoteFile) -> None:
        for offset in count(step=CHUNK_BYTES):
            chunk = self._call(ReadChunk, offset=offset, size=CHUNK_BYTES)
            target._call(AppendChunk, content=chunk)
            if len(chunk) < CHUNK_BYTES:
                return

    def _call[R](self, request_class: type[FileRequest[R]], **arguments: object) -> R:
        request = request_class(user=self.user, path=str(self.path), **arguments)
        outside = self.connector.lacks_network
        return agent.call(self.connector, self.folder, request, outside=outside)
