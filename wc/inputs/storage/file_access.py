"""Read a local or remote file, and find out its size and version."""

from __future__ import annotations

import hashlib
import io
import os
import re
from typing import Any, BinaryIO, NamedTuple, cast

from wc.inputs.storage.storage_clients import is_url, source
from wc.inputs.storage.storage_errors import translate_errors

#: Metadata fields that identify a file's version, in order of preference. They vary by store.
VERSIONS = ("e_tag", "ETag", "etag", "mtime", "last_modified", "modificationTime", "created")
#: Bytes per request to a store.
BUFFER_BYTES = 4 << 20


class FileStatus(NamedTuple):
    """A file's size and version.

    A local file's version is its mtime in nanoseconds. A remote file's version is a hash of the
    identifier that the server reports, such as an ETag.
    """

    size: int
    version: int


def open_file(path: str) -> BinaryIO:
    """Open a path or URL for reading. Local files are unbuffered.

    Raises OSError if the file cannot be opened.
    """
    if not is_url(path):
        return open(path, "rb", buffering=0)
    return buffered(cast(BinaryIO, _Object(path, status(path).size)))


def buffered(file: BinaryIO) -> BinaryIO:
    return io.BufferedReader(cast(io.RawIOBase, file), BUFFER_BYTES)


def status(path: str, file: BinaryIO | int | None = None) -> FileStatus:
    """Return a file's current size and version.

    For a local file, pass ``file`` to check an open file or descriptor instead of the path.

    Raises OSError if the file is missing or inaccessible.
    """
    if not is_url(path):
        if file is not None and not isinstance(file, int):
            file = file.fileno()
        local = os.stat(path if file is None else file)
        return FileStatus(local.st_size, local.st_mtime_ns)
    system, name = source(path)
    with translate_errors(path):
        getattr(system, "dircache", {}).clear()
        return status_of(system.info(name))


def status_of(info: dict[str, Any]) -> FileStatus:
    """Build a FileStatus from an fsspec ``info`` dictionary."""
    version = str(next((info[key] for key in VERSIONS if info.get(key)), ""))
    if re.fullmatch("0x[0-9A-F]+", version):  # Azure's ETag has no quotes in a listing
        version = f'"{version}"'
    digest = hashlib.sha256(version.encode()).digest()
    return FileStatus(int(info["size"] or 0), int.from_bytes(digest[:7], "big"))


class _Object(io.RawIOBase):
    """A seekable remote file, backed by range requests."""

    def __init__(self, url: str, size: int) -> None:
        self._url, self._size, self._position = url, size, 0
        self._system, self._name = source(url)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        bases = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}
        self._position = offset + bases[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        end = min(self._position + len(buffer), self._size)
        if end <= self._position:
            return 0
        with translate_errors(self._url):
            content = self._system.cat_file(self._name, start=self._position, end=end)
        buffer[: len(content)] = content
        self._position += len(content)
        return len(content)
