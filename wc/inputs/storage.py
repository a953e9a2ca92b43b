"""Read and write files by local path or by any URL that fsspec supports, such as s3:// or https://.

Object stores are accessed through obstore, one small package that supports all of them. Clients are
not fork-safe, so each process creates its own. They read credentials from the environment, which on
hosts is populated from the inventory's `credentials` setting.

Wrap every call to a client in `translate_errors`, which turns the clients' exceptions into short
messages with a cause and a remedy.
"""

from __future__ import annotations

import atexit
import hashlib
import io
import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache, lru_cache
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, cast

from faultline_common.files.redaction import is_link, printable, without_secret
from faultline_common.wording import sentence

#: Metadata fields that identify a file's version, in order of preference. They vary by store.
VERSIONS = ("e_tag", "ETag", "etag", "mtime", "last_modified", "modificationTime", "created")
#: Bytes per request to a store.
BUFFER_BYTES = 4 << 20

#: The file that tests write access. It remains only if a store accepts it but will not delete it.
PROBE = "_WRITE_TEST"
WRONG_CHECKSUM = {"Content-MD5": "AAAAAAAAAAAAAAAAAAAAAA=="}
#: Any usable link can send this many bytes before the request would count as stalled.
SMALL_BYTES = 16 << 10
#: obstore uploads a larger file in chunks of this size. S3 and Google accept at most MAX_CHUNKS.
CHUNK_BYTES, MAX_CHUNKS = 5 << 20, 10_000
#: The largest file that can be uploaded to an object store. Its chunks are 524 MiB each.
MAX_OBJECT_BYTES = 5 << 40
#: Larger chunks are sent concurrently only as long as they fit in this much memory.
UPLOAD_MEMORY_BYTES = 64 << 20

#: obstore limits a whole request to 30 s by default, which is too short for a few megabytes on a
#: slow link. A request may take REQUEST_TIMEOUT instead, unless its response stalls.
#: That is enough for uploads at 150 kbit/s.
REQUEST_TIMEOUT, STALL_TIMEOUT = "1h", "30s"
#: Settings that obstore stops reading from the environment once it is given any client option.
CONNECTION_SETTINGS = (
    "allow_http", "allow_invalid_certificates", "connect_timeout", "default_content_type",
    "http1_only", "http2_keep_alive_interval", "http2_keep_alive_timeout",
    "http2_keep_alive_while_idle", "http2_max_frame_size", "http2_only", "pool_idle_timeout",
    "pool_max_idle_per_host", "proxy_ca_certificate", "proxy_excludes", "proxy_url",
    "randomize_addresses", "read_timeout", "timeout", "user_agent",
)  # fmt: skip
#: The URL schemes of object stores, and the prefixes of their environment variables.
OBJECT_STORES = {
    **dict.fromkeys(("s3", "s3a"), "AWS"),
    **dict.fromkeys(("gs", "gcs"), "GOOGLE"),
    **dict.fromkeys(("az", "azure", "abfs", "abfss", "adl"), "AZURE"),
}
#: fsspec chains URLs with "::", as in simplecache::s3://bucket/key. These schemes cannot wrap
#: another URL, so their "::" is part of a file name.
UNCHAINED = {*OBJECT_STORES, "http", "https", "webhdfs", "file", "memory"}

S3 = ("s3://", "s3a://")
#: Matches obstore's errors about a key that it cannot represent.
REJECTED_KEY = re.compile("object with invalid path|Could not parse path")
KEY_RULE = "Keys that contain `//`, a `.` or `..` segment or a control character are not supported."
AWS_HINT = (
    "AWS_PROFILE and ~/.aws are not read, so set AWS_REGION, AWS_ACCESS_KEY_ID and "
    'AWS_SECRET_ACCESS_KEY. With AWS CLI 2, `eval "$(aws configure export-credentials --format '
    'env)"` sets the keys from a profile. For a public bucket, set AWS_SKIP_SIGNATURE=true instead '
    "of the keys. For a job on the cluster, put the variables in the inventory's "
    "`[job] credentials` file and run `fab provision`."
)
#: Messages for common failures, keyed by a pattern in the client's error.
KNOWN_FAILURES = {
    "PROPFIND": "No such file.",  # obstore checked whether the missing file is a directory
    "Range request not supported|non-partial response": (
        "The server does not support Range requests. Download the file and count the copy."
    ),
    "/latest/api/token |/latest/meta-data/iam/": f"No AWS credentials were found. {AWS_HINT}",
    "S3 error.*redirect without LOCATION": (
        "The bucket is in another region. Set AWS_REGION to the bucket's region."
    ),
    "S3 error.* http://.*builder error": (
        "The endpoint does not use HTTPS. Set AWS_ALLOW_HTTP=true to allow this."
    ),
    "InvalidUri|RelativeUrlWithoutBase|rust future panicked": (
        "The request is invalid. Check the URL, and that the endpoint starts with https://."
    ),
    "<Code>(NoSuchBucket|ContainerNotFound)<": (
        "The bucket does not exist. Check its name, or create it."
    ),
}


class StorageError(OSError):
    """A remote store did not respond or rejected the request."""


class FileStatus(NamedTuple):
    """A file's size and version.

    A local file's version is its mtime in nanoseconds. A remote file's version is a hash of the
    identifier that the server reports, such as an ETag.
    """

    size: int
    version: int


def is_url(path: str) -> bool:
    return "://" in path


def open_file(path: str) -> BinaryIO:
    """Open a path or URL for reading. Local files are unbuffered.

    Raises OSError if the file cannot be opened.
    """
    if not is_url(path):
        return open(path, "rb", buffering=0)
    return buffered(cast(BinaryIO, _Object(path, status(path).size)))


def buffered(file: BinaryIO) -> io.BufferedReader:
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

    def readall(self) -> bytes:
        # The inherited method would send a request for every 8 KiB.
        return b"".join(iter(lambda: self.read(BUFFER_BYTES), b""))


def upload(content: Path | bytes, url: str) -> None:
    """Write a local file or bytes to a URL. Raises StorageError on failure."""
    size = content.stat().st_size if isinstance(content, Path) else len(content)
    system, path = filesystem(url, large_uploads=size > SMALL_BYTES)
    with translate_errors(url, "write to"):
        system.makedirs(path.rpartition("/")[0], exist_ok=True)
        if size > CHUNK_BYTES * MAX_CHUNKS and str(system.protocol) in OBJECT_STORES:
            # Unlike a blocking call to obstore, this can be interrupted.
            sync = import_module("fsspec.asyn").sync
            sync(system.loop, _upload_large, content, size, system.protocol, path)
        elif isinstance(content, Path):
            system.put_file(str(content), path)
        else:
            system.pipe_file(path, content)


async def _upload_large(content: Path | bytes, size: int, scheme: str, path: str) -> None:
    """Upload a file that needs larger chunks, which cannot be requested through fsspec."""
    if size > MAX_OBJECT_BYTES:
        raise OSError(
            f"The file has {size:,} bytes, but the limit for an object store is "
            f"{MAX_OBJECT_BYTES >> 40} TiB. Increase --reduces, or write to a file system."
        )
    bucket, _, key = path.partition("/")
    options = client_options(scheme, large_uploads=True)
    store = import_module("obstore.store").from_url(f"{scheme}://{bucket}", client_options=options)
    chunk_bytes = -(-size // MAX_CHUNKS)
    concurrency = max(1, UPLOAD_MEMORY_BYTES // chunk_bytes)
    await store.put_async(key, content, chunk_size=chunk_bytes, max_concurrency=concurrency)


def require_writable(directory: str) -> None:
    """Raise StorageError if files cannot be created in the directory at this URL."""
    system, path = filesystem(directory)
    probe, is_store = f"{path}/{PROBE}", str(system.protocol) in OBJECT_STORES
    with translate_errors(directory, "write to"):
        if is_store and _passes_dry_run(system, probe):
            return
        is_new = not (is_store or system.exists(path))
        system.makedirs(path, exist_ok=True)
        system.pipe_file(probe, b"")
    with suppress(Exception):  # a job does not need permission to delete
        system.rm_file(probe)
        if is_new:
            system.rmdir(path)


def _passes_dry_run(system: Any, path: str) -> bool:
    """Return True if the store rejects an upload only because its checksum is wrong.

    Stores check permissions first, so this tests write access without creating an object that we
    may be unable to delete. False is inconclusive, because some stores ignore the checksum.
    """
    bucket, _, key = path.partition("/")
    options = {**client_options(system.protocol), "default_headers": WRONG_CHECKSUM}
    try:
        import_module("obstore.store").from_url(
            f"{system.protocol}://{bucket}", client_options=options, retry_config={"max_retries": 2}
        ).put(key, b"test")
    except Exception as error:
        return bool(re.search("<Code>(BadDigest|Md5Mismatch)<", str(error)))
    return False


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


def client_options(scheme: str, *, large_uploads: bool = False) -> dict[str, Any]:
    """Return obstore's connection settings. Variables such as AWS_TIMEOUT take precedence.

    obstore cannot tell a stall from the time spent sending a request, so a client for
    ``large_uploads`` does not detect stalls. Neither does obstore before version 0.10.
    """
    options = {"timeout": REQUEST_TIMEOUT}
    version = tuple(map(int, import_module("obstore").__version__.split(".")[:2]))
    if not large_uploads and version >= (0, 10):
        options["read_timeout"] = STALL_TIMEOUT
    if prefix := OBJECT_STORES.get(scheme):
        for name in CONNECTION_SETTINGS:
            if value := os.environ.get(f"{prefix}_{name.upper()}"):
                options[name] = value
    return options


def _web_options() -> dict[str, Any]:
    # obstore rejects http:// by default, but here the user asked for it.
    options = {**client_options("http"), "allow_http": True}
    return {"client_options": options, "retry_config": {"max_retries": 3}}


def filesystem(url: str, *, large_uploads: bool = False) -> tuple[Any, str]:
    """Convert a URL to (fsspec file system, path). Raises StorageError on failure."""
    with translate_errors(url):
        _register()
        options = _web_options() if is_link(url) else {}
        if (scheme := url.partition("://")[0]) in OBJECT_STORES:
            options = {"client_options": client_options(scheme, large_uploads=large_uploads)}
        if scheme in UNCHAINED:
            kind = import_module("fsspec").get_filesystem_class(scheme)
            return kind(**kind._get_kwargs_from_urls(url), **options), kind._strip_protocol(url)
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
        return import_module("obstore.store").HTTPStore.from_url(url, **_web_options())

    @classmethod
    def info(cls, url: str) -> dict[str, Any]:
        # A URL signed for GET cannot be used with HEAD, so send a GET and ignore the body.
        meta = cls._client(url).get("").meta if "?" in url else cls._client(url).head("")
        return {**meta, "name": url, "type": "file"}

    @classmethod
    def cat_file(cls, url: str, start: int, end: int) -> bytes:
        return bytes(cls._client(url).get_range("", start=start, end=end))


def is_anonymous() -> bool:
    """Return True if requests to S3 are sent without a signature."""
    return os.environ.get("AWS_SKIP_SIGNATURE", "").lower() in ("1", "true", "on", "yes", "y")


@contextmanager
def translate_errors(url: str, action: str = "access") -> Iterator[None]:
    """Convert the storage clients' various exceptions to StorageError.

    ``action`` names the permission that is needed, such as "list" or "write to".
    """
    try:
        yield
    except StorageError:
        raise
    except BaseException as error:
        # obstore panics on some malformed settings, and a Rust panic is not an Exception.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        # Suppress the original exception, because its traceback would reveal the full URL.
        raise StorageError(f"{printable(url)}: {_explain(error, url, action)}") from None


def _explain(error: BaseException, url: str, action: str) -> str:
    text = " ".join(str(error).split("Debug source")[0].split()) or type(error).__name__
    for pattern, message in KNOWN_FAILURES.items():
        if re.search(pattern, text):
            return message
    if isinstance(error, FileNotFoundError):
        return "No such file."
    if status := re.search(r"status code: (\d+)[\w ]*", text):
        # Omit the rest of the response body, which may echo the signature.
        code = re.search(r"<Code>(\w+)</Code>", text)
        response = status[0].partition(": ")[2] + (f" ({code[1]})" if code else "")
        return f"The server responded with {response}. {_remedy(int(status[1]), text, url, action)}"
    if without_secret(url) != url:
        text = re.sub(r"\?\S+", "", text)
    if REJECTED_KEY.search(text):
        return f"{sentence(printable(text.partition(': ')[2]))} {KEY_RULE} Use another name."
    if failed := re.search(r"Error performing \w+ (\w+://[^/\s]+).* HTTP error: (.*)", text):
        return f"The request to {failed[1]} failed ({failed[2]}). Check that it is reachable."
    return text


def _remedy(status: int, text: str, url: str, action: str) -> str:
    if status >= 500 or status == 429:
        return "Try again later."
    if is_link(url):
        return "Check that the URL is complete and has not expired."
    if status not in (401, 403):
        message = re.search("<Message>(.{1,200}?)</Message>", text)
        return sentence(message[1]) if message else "Check your credentials, region and endpoint."
    if url.startswith(S3) and is_anonymous():
        return f"Anonymous users cannot {action} it. Unset AWS_SKIP_SIGNATURE and use credentials."
    remedy = f"Check that your credentials are valid and allow you to {action} this path."
    if url.startswith(S3) and "AWS_ACCESS_KEY_ID" not in os.environ:
        return f"{remedy} {AWS_HINT}"  # the machine's role was used
    return remedy
