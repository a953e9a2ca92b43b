"""The parts of fsspec's interface that we use. fsspec has no type annotations of its own."""

from asyncio import AbstractEventLoop
from datetime import datetime
from typing import NotRequired, Protocol, TypedDict


class FileInfo(TypedDict):
    """fsspec's description of a file or directory. Each store adds keys of its own."""

    #: The full path, including any bucket.
    name: str
    #: Usually "file" or "directory".
    type: str
    size: NotRequired[int | None]
    e_tag: NotRequired[str | None]
    last_modified: NotRequired[datetime]
    #: HDFS reports this instead of ``last_modified``, as a Unix time in milliseconds.
    modificationTime: NotRequired[int]


class FileSource(Protocol):
    """A store from which single files can be read."""

    def info(self, path: str, /) -> FileInfo: ...

    def cat_file(self, path: str, /, start: int, end: int) -> bytes: ...


class FileSystem(FileSource, Protocol):
    """A store that can also be listed and written to."""

    #: The store's URL scheme, or all of them if it has several.
    protocol: str | tuple[str, ...]
    #: The event loop on which an object store's requests run.
    loop: AbstractEventLoop

    def exists(self, path: str, /) -> bool: ...

    def ls(self, path: str, /, detail: bool) -> list[FileInfo]: ...

    def find(self, path: str, /, withdirs: bool) -> list[str]: ...

    def makedirs(self, path: str, /, exist_ok: bool) -> None: ...

    def put_file(self, local_path: str, path: str, /) -> None: ...

    def pipe_file(self, path: str, content: bytes, /) -> None: ...

    def rm_file(self, path: str, /) -> None: ...

    def rmdir(self, path: str, /) -> None: ...

    def rm(self, paths: list[str], /, recursive: bool) -> None: ...
