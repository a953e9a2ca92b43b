"""Copy a file of any size between two hosts, which need not be able to reach each other."""

from __future__ import annotations

import secrets
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from shlex import quote

from provision.connect.contract import Connector, ConnectorError

#: How much of the file passes through the controller at a time.
CHUNK_BYTES = 8 << 20
#: The time limit for one step, such as computing the checksum of the whole file.
STEP_SECONDS = 3600


@dataclass(frozen=True)
class RemoteFile:
    """A private file on a host, which is only accessed as `user`. Methods raise ConnectorError."""

    connector: Connector
    user: str
    path: Path

    def copy_to(self, target: RemoteFile) -> None:
        """Replace `target` atomically and durably, or leave it unchanged if anything fails."""
        partial = replace(target, path=target.path.with_suffix(f".{secrets.token_hex(4)}.part"))
        folder = quote(str(target.path.parent))
        try:
            target._run(f"mkdir -p {folder}")
            self._append_to(partial)
            if partial._checksum() != self._checksum():
                raise ConnectorError(f"{self.path} changed while it was being copied.")

            rename = f"mv -fT {partial._quoted} {target._quoted}"
            target._run(f"sync {partial._quoted} && {rename} && sync {folder}")
        except ConnectorError:
            with suppress(ConnectorError):  # the first error is the one to report
                partial._run(f"rm -f {partial._quoted}")
            raise

    def _append_to(self, target: RemoteFile) -> None:
        read = f"dd if={self._quoted} bs={CHUNK_BYTES} count=1 iflag=fullblock status=none"
        for number in count():
            chunk = self._run(f"{read} skip={number}")
            target._run(f"umask 077 && cat >>{target._quoted}", chunk)
            if len(chunk) < CHUNK_BYTES:
                return

    def _checksum(self) -> bytes:
        return self._run(f"sha256sum <{self._quoted}")

    @property
    def _quoted(self) -> str:
        return quote(str(self.path))

    def _run(self, command: str, stdin: bytes | None = None) -> bytes:
        connector = self.connector
        done = connector.run_bytes(command, stdin, self.user, STEP_SECONDS, connector.lacks_network)
        if done.exit_code != 0:
            reason = done.stderr.decode("utf-8", "replace").strip() or f"exit code {done.exit_code}"
            raise ConnectorError(f"{connector.host.name}: {reason}")
        return done.stdout
