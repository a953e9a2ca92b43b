"""Open files by local path or by any URL that fsspec supports, such as s3://, gs:// or https://.

Object stores are accessed through obstore, one small package that supports all of them. Clients are
not fork-safe, so each process creates its own. They read credentials from the environment, which on
hosts is populated from the inventory's `credentials` setting.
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

#: Metadata fields that identify a file's version, in order of preference. They vary by store.
VERSIONS = ("e_tag", "ETag", "etag", "mtime", "last_modified", "modificationTime", "created")
#: Bytes per request to a store.
BUFFER_BYTES = 4 << 20
#: HTTP client options. obstore rejects http:// by default, but here the user asked for it.
WEB = {"client_options": {"allow_http": True}, "retry_config": {"max_retries": 3}}


class Status(NamedTuple):
    """A file's size and version.

    A local file's version is its mtime in nanoseconds. A remote file's version is a hash of the
    identifier that the server reports, such as an ETag.
    """

    size: int
    version: int


class StorageError(OSError):
    """A remote store did not respond or rejected the request."""


def is_url(path: str) -> bool:
    return "://" in path


@cache
def _register() -> None:
    """Register obstore with fsspec, and make Python wait for running callbacks before it exits.

    obstore's threads deliver results to fsspec's event loop. If the interpreter exits while one of
    those threads is running Python code, the process aborts.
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
    """Convert a URL to (fsspec file system, path). Raises StorageError on failure."""
    with translate_errors(url):
        _register()
        options = WEB if is_link(url) else {}
        return cast(tuple[Any, str], import_module("fsspec.core").url_to_fs(url, **options))


def source(url: str) -> tuple[Any, str]:
    """Like `filesystem`, but for a single file. Only `info` and `cat_file` are supported."""
    return (_Web, url) if is_link(url) else filesystem(url)


class _Web:
    """Fetches HTTP URLs exactly as given.

    This is needed because fsspec drops query strings and escapes "%" a second time.
    """

    @staticmethod
    @lru_cache(4)  # each client holds a connection open
    def _client(url: str) -> Any:
        return import_module("obstore.store").HTTPStore.from_url(url, **WEB)

    @classmethod
    def info(cls, url: str) -> dict[str, Any]:
        # A URL signed for GET cannot be used with HEAD, so send a GET and ignore the body.
        meta = cls._client(url).get("").meta if "?" in url else cls._client(url).head("")
        return {**meta, "name": url, "type": "file"}

    @classmethod
    def cat_file(cls, url: str, start: int, end: int) -> bytes:
        return bytes(cls._client(url).get_range("", start=start, end=end))


@contextmanager
def translate_errors(url: str) -> Iterator[None]:
    """Convert the storage clients' various exceptions to StorageError."""
    name = without_secret(url)
    try:
        yield
    except FileNotFoundError:
        raise StorageError(f"{name}: No such file.") from None
    except StorageError:
        raise
    except Exception as error:
        reason = " ".join(str(error).split("Debug source")[0].split())
        if "PROPFIND" in reason:  # obstore checked whether the missing file is a directory
            reason = "No such file."
        elif re.search("Range request not supported|non-partial response", reason):
            reason = (
                "The server does not support Range requests. Download the file and count the copy."
            )
        elif name != url and (code := re.search(r"status code: (\d+[\w ]*)", reason)):
            # Omit the response body, which may echo the signature.
            reason = (
                f"The server responded with {code[1]}. "
                "Check that the URL is complete and has not expired."
            )
        elif name != url:
            reason = re.sub(r"\?\S+", "", reason)
        # Suppress the original exception, because its traceback would reveal the full URL.
        raise StorageError(f"{name}: {reason or type(error).__name__}") from None


def open_file(path: str) -> BinaryIO:
    """Open a path or URL for reading. Local files are unbuffered.

    Raises OSError if the file cannot be opened.
    """
    if not is_url(path):
        return open(path, "rb", buffering=0)
    return buffered(cast(BinaryIO, _Object(path, status(path).size)))


def buffered(file: BinaryIO) -> BinaryIO:
    return io.BufferedReader(cast(io.RawIOBase, file), BUFFER_BYTES)


def status(path: str, file: BinaryIO | int | None = None) -> Status:
    """Return a file's current size and version.

    For a local file, pass ``file`` to check an open file or descriptor instead of the path.

    Raises OSError if the file is missing or inaccessible.
    """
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
    """Build a Status from an fsspec ``info`` dictionary."""
    version = str(next((info[key] for key in VERSIONS if info.get(key)), ""))
    if re.fullmatch("0x[0-9A-F]+", version):  # Azure's ETag has no quotes in a listing
        version = f'"{version}"'
    digest = hashlib.sha256(version.encode()).digest()
    return Status(int(info["size"] or 0), int.from_bytes(digest[:7], "big"))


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
