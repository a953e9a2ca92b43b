"""Read and write a file in pieces, for provision/connect/host_to_host.py."""

import hashlib
import os
from functools import partial
from pathlib import Path
from typing import Generic

from faultline_common.files import atomic_file
from provision.agent import accounts
from provision.agent.protocol import R, Request


class FileRequest(Request[R], Generic[R]):
    """A request that only accesses the file at `path` as `user`, who may control its directory."""

    user: str
    path: str

    def run(self, folder: str) -> R:
        with accounts.acting_as(*accounts.ids(self.user)):
            return self.apply(Path(self.path))

    def apply(self, path: Path) -> R:
        raise NotImplementedError

    def timeout(self) -> float:
        return 3600  # the file may be very large


class ReadChunk(FileRequest[bytes]):
    offset: int
    size: int

    def apply(self, path: Path) -> bytes:
        with path.open("rb") as file:
            file.seek(self.offset)
            return file.read(self.size)


class AppendChunk(FileRequest[None]):
    """Append to a private file, and create it and its directory if necessary."""

    content: bytes

    def apply(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with open(path, "ab", opener=partial(os.open, mode=0o600)) as file:
            file.write(self.content)


class ComputeChecksum(FileRequest[str]):
    def apply(self, path: Path) -> str:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()


class RenameFile(FileRequest[None]):
    """Replace the file `name` in the same directory, in a way that survives a power cut."""

    name: str

    def apply(self, path: Path) -> None:
        atomic_file.sync(path)
        atomic_file.rename(path, path.with_name(self.name))


class DeleteFile(FileRequest[None]):
    def apply(self, path: Path) -> None:
        path.unlink(missing_ok=True)
