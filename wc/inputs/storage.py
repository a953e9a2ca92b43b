"""Files by their path, or by a URL that fsspec opens: s3://, gs://, webhdfs://, https:// and more.

Object stores are read by obstore, one small package for all of them. Each process opens its own
clients, as they do not survive a fork. They take credentials from the environment; on hosts it
holds the inventory's `credentials`.
"""

from __future__ import annotations

import atexit
import hashlib
import io
import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, lru_cache
from importlib import import_module
from typing import Any, BinaryIO, NamedTuple, cast

from wc.core.files.links import is_link, without_secret

#: Fields that change with a file's content; stores have different ones. The first present counts.
VERSIONS = ("e_tag", "ETag", "etag", "mtime", "last_modified", "modificationTime", "created")
#: Bytes per request to a store.
BUFFER_BYTES = 4 << 20
#: Options for web servers. obstore refuses http:// by default; a user who types it means it.
WEB = {"client_options": {"allow_http": True}, "retry_config": {"max_retries": 3}}


class Status(NamedTuple):
    """``size`` in bytes; ``version``: the mtime in ns, or a hash of a store's version field."""

    size: int
    version: int


class StorageError(OSError):
    """A store does not answer, or refuses; the message names the URL and the reason."""


def is_url(path: str) -> bool:
    return "://" in path


@cache
def _register() -> None:
    """Register obstore with fsspec; at exit, wait for a running callback.

    obstore's threads hand their answers to fsspec's event loop. If Python exits while such a thread
    runs Python code, the process aborts.
    """
    import_module("obstore.fsspec").register()
    loop = import_module("fsspec.asyn").get_loop()
    callback_lock, schedule = threading.RLock(), loop.call_soon_threadsafe

    def schedule_locked(*arguments: Any, **options: Any) -> object:
        with callback_lock:
            return schedule(*arguments, **options)

    loop.call_soon_threadsafe = schedule_locked
    atexit.register(callback_lock.acquire)


def filesystem(url: str) -> tuple[Any, str]:
    """Return fsspec's file system for a URL, and the file's name in it. Raises StorageError."""
    with translate_errors(url):
        _register()
        options = WEB if is_link(url) else {}
        return cast(tuple[Any, str], import_module("fsspec.core").url_to_fs(url, **options))


def source(url: str) -> tuple[Any, str]:
    """Return what `filesystem` does, for one file: to call `info` and `cat_file` with its name."""
    return (_Web, url) if is_link(url) else filesystem(url)


class _Web:
    """Reads a link as it is typed: fsspec would drop its query, and escape each % again."""

    @staticmethod
    @lru_cache(4)  # each keeps a connection
    def _client(url: str) -> Any:
        return import_module("obstore.store").HTTPStore.from_url(url, **WEB)

    @classmethod
    def info(cls, url: str) -> dict[str, Any]:
        # A signature for GET does not allow HEAD. The body is not read.
        meta = cls._client(url).get("").meta if "?" in url else cls._client(url).head("")
        return {**meta, "name": url, "type": "file"}

    @classmethod
    def cat_file(cls, url: str, start: int, end: int) -> bytes:
        return bytes(cls._client(url).get_range("", start=start, end=end))


@contextmanager
def translate_errors(url: str) -> Iterator[None]:
    """Raise a store's errors as StorageError, as each client has its own exceptions."""
    name = without_secret(url)
    try:
        yield
    except FileNotFoundError:
        raise StorageError(f"{name}: No such file.") from None
    except StorageError:
        raise
    except Exception as error:
        reason = " ".join(str(error).split("Debug source")[0].split())
        if "PROPFIND" in reason:  # obstore asked a web server if a missing file is a folder
            reason = "No such file."
        elif re.search("Range request not supported|non-partial response", reason):
            reason = (
                "The server does not support Range requests. Download the file and count the copy."
            )
        elif name != url and (code := re.search(r"status code: (\d+[\w ]*)", reason)):
            # The rest is the server's answer, which may repeat the signature.
            reason = (
                f"The server responded with {code[1]}. "
                "Check that the URL is complete and has not expired."
            )
        elif name != url:
            reason = re.sub(r"\?\S+", "", reason)
        # A traceback would show the cause, with the whole link.
        raise StorageError(f"{name}: {reason or type(error).__name__}") from None


def open_file(path: str) -> BinaryIO:
    """Open a path or URL for reading; a local file is unbuffered. Raises OSError."""
    if not is_url(path):
        return open(path, "rb", buffering=0)
    return buffered(cast(BinaryIO, _Object(path, status(path).size)))


def buffered(file: BinaryIO) -> BinaryIO:
    return io.BufferedReader(cast(io.RawIOBase, file), BUFFER_BYTES)


def status(path: str, file: BinaryIO | int | None = None) -> Status:
    """Return a file's current status; ``file``: its open file or descriptor, if there is one.
    Raises OSError."""
    if not is_url(path):
        if file is not None and not isinstance(file, int):
            file = file.fileno()
        local = os.stat(path if file is None else file)
        return Status(local.st_size, local.st_mtime_ns)
    system, name = source(path)
    with translate_errors(path):
        getattr(system, "dircache", {}).clear()
        return status_of(system.info(name))


def status_of(info: dict[str, Any]) -> Status:
    """Return a file's status from fsspec's ``info`` of it."""
    version = str(next((info[key] for key in VERSIONS if info.get(key)), ""))
    if re.fullmatch("0x[0-9A-F]+", version):  # Azure's ETag has no quotes in a listing
        version = f'"{version}"'
    digest = hashlib.sha256(version.encode()).digest()
    return Status(int(info["size"] or 0), int.from_bytes(digest[:7], "big"))


class _Object(io.RawIOBase):
    """An object in a store, read by ranges."""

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
