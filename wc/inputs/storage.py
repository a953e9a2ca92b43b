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
import math
import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache, lru_cache, partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple, cast

from faultline_common.files.redaction import is_link, printable, without_passwords, without_secret
from faultline_common.wording import sentence

if TYPE_CHECKING:
    from obstore.store import HTTPStore

    from wc.inputs.fsspec_types import FileInfo, FileSource, FileSystem

#: Metadata fields that identify a file's version, in order of preference. They vary by store.
VERSIONS = ("e_tag", "ETag", "etag", "mtime", "last_modified", "modificationTime", "created")
#: A remote file's version is hashed to this many bytes, so that it fits in a signed 64-bit integer.
VERSION_BYTES = 7
#: Bytes per request to a store.
BUFFER_BYTES = 4 << 20

# HTTP status codes. Importing them from `http` would hide a map-reduce app's own http.py.
UNAUTHORIZED = 401
FORBIDDEN = 403
TOO_MANY_REQUESTS = 429
FIRST_SERVER_ERROR = 500

#: The file that tests write access. It remains only if a store accepts it but will not delete it.
PROBE = "_WRITE_TEST"
#: Any usable link can send this many bytes before the request would count as stalled.
SMALL_BYTES = 16 << 10
#: obstore uploads a larger file in chunks of this size.
CHUNK_BYTES = 5 << 20
#: S3 and Google accept at most this many chunks for one file.
MAX_CHUNKS = 10_000
#: The largest file that can be uploaded to an object store. Its chunks are 524 MiB each.
MAX_OBJECT_BYTES = 5 << 40
#: Larger chunks are sent concurrently only as long as they fit in this much memory.
UPLOAD_MEMORY_BYTES = 64 << 20

#: obstore limits a whole request to 30 s by default, which is too short for a few megabytes on a
#: slow link. This limit is enough for uploads at 150 kbit/s.
REQUEST_TIMEOUT = "1h"
#: A request fails sooner if its response makes no progress for this long.
STALL_TIMEOUT = "30s"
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
UNCHAINED = {*OBJECT_STORES, "webhdfs", "file", "memory"}

S3 = ("s3://", "s3a://")
#: Each group of variables provides S3 credentials. Without any, obstore would send requests to
#: EC2's metadata address, which may belong to anyone on another network.
S3_CREDENTIALS = (
    ("AWS_ACCESS_KEY_ID",),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ("AWS_METADATA_ENDPOINT",),
)
#: Matches obstore's errors about a request that got no response. Captures the server and the cause.
FAILED_REQUEST = re.compile(r"Error performing \w+ (\w+://[^/\s]+).* HTTP error: (.*)")
#: Matches obstore's errors about a key that it cannot represent.
REJECTED_KEY = re.compile("object with invalid path|Could not parse path")
KEY_RULE = "Keys that contain `//`, a `.` or `..` segment or a control character are not supported."
NO_S3_CREDENTIALS = (
    "No AWS credentials were found. AWS_PROFILE and ~/.aws are not read, so set AWS_REGION, "
    'AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. With AWS CLI 2, `eval "$(aws configure '
    'export-credentials --format env)"` sets the keys from a profile. Instead of the keys, set '
    "AWS_SKIP_SIGNATURE=true for a public bucket, or AWS_METADATA_ENDPOINT for an EC2 instance's "
    "role. For a job on the cluster, put the variables in the inventory's `[job] credentials` file "
    "and run `fab provision`."
)
#: Messages for common failures, keyed by a pattern in the client's error.
KNOWN_FAILURES = {
    "Range request not supported|non-partial response": (
        "The server does not support Range requests. Download the file and count the copy."
    ),
    "/latest/api/token |/latest/meta-data/iam/": NO_S3_CREDENTIALS,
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
    if is_url(path):
        return _remote_status(path)

    if file is None:
        local = os.stat(path)
    elif isinstance(file, int):
        local = os.stat(file)
    else:
        local = os.stat(file.fileno())
    return FileStatus(local.st_size, local.st_mtime_ns)


def _remote_status(url: str) -> FileStatus:
    system, name = source(url)
    with translate_errors(url):
        getattr(system, "dircache", {}).clear()  # fsspec could answer from an earlier listing
        return status_of(system.info(name))


def status_of(info: FileInfo) -> FileStatus:
    """Build a FileStatus from an fsspec ``info`` dictionary."""
    identifiers = (info.get(key) for key in VERSIONS if info.get(key))
    identifier = str(next(identifiers, ""))
    if re.fullmatch("0x[0-9A-F]+", identifier):  # Azure's ETag has no quotes in a listing
        identifier = f'"{identifier}"'

    digest = hashlib.sha256(identifier.encode()).digest()
    version = int.from_bytes(digest[:VERSION_BYTES], "big")
    return FileStatus(int(info["size"] or 0), version)


class _Object(io.RawIOBase):
    """A seekable remote file, backed by range requests."""

    def __init__(self, url: str, size: int) -> None:
        self._url = url
        self._size = size
        self._position = 0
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
        return b"".join(iter(partial(self.read, BUFFER_BYTES), b""))


def is_object_store(system: FileSystem) -> bool:
    """Return True for S3 and similar stores, which have keys instead of real directories."""
    return str(system.protocol) in OBJECT_STORES


def upload(content: Path | bytes, url: str) -> None:
    """Write a local file or bytes to a URL. Raises StorageError on failure."""
    size = content.stat().st_size if isinstance(content, Path) else len(content)
    system, path = filesystem(url, large_uploads=size > SMALL_BYTES)
    directory, _, _ = path.rpartition("/")

    with translate_errors(url, "write to"):
        system.makedirs(directory, exist_ok=True)
        if size > CHUNK_BYTES * MAX_CHUNKS and is_object_store(system):
            # Run it on fsspec's event loop, because a blocking call to obstore ignores Ctrl-C.
            run_on_loop = import_module("fsspec.asyn").sync
            run_on_loop(system.loop, _upload_large, content, size, system.protocol, path)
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

    chunk_bytes = math.ceil(size / MAX_CHUNKS)
    concurrency = max(1, UPLOAD_MEMORY_BYTES // chunk_bytes)
    await store.put_async(key, content, chunk_size=chunk_bytes, max_concurrency=concurrency)


def require_writable(directory: str) -> None:
    """Raise StorageError if files cannot be created in the directory at this URL."""
    system, path = filesystem(directory)
    probe = f"{path}/{PROBE}"

    with translate_errors(directory, "write to"):
        creates_directory = not is_object_store(system) and not system.exists(path)
        system.makedirs(path, exist_ok=True)
        system.pipe_file(probe, b"")

    with suppress(Exception):  # a job does not need permission to delete
        system.rm_file(probe)
        if creates_directory:
            system.rmdir(path)


@cache
def _register() -> None:
    """Make fsspec use obstore for object stores. Only the first call in a process does anything."""
    import_module("obstore.fsspec").register(list(OBJECT_STORES))
    _wait_for_callbacks_at_exit()


def _wait_for_callbacks_at_exit() -> None:
    """Keep obstore's threads out of Python code while the interpreter exits, or it would abort.

    Those threads deliver their results through `call_soon_threadsafe` on fsspec's event loop, so we
    put a lock around that method.
    """
    loop = import_module("fsspec.asyn").get_loop()
    schedule = loop.call_soon_threadsafe
    callback_lock = threading.RLock()

    def schedule_locked(*arguments: Any, **options: Any) -> object:
        with callback_lock:
            return schedule(*arguments, **options)

    loop.call_soon_threadsafe = schedule_locked
    # Taking the lock waits for a running callback, and never releasing it blocks any later ones.
    atexit.register(callback_lock.acquire)


def client_options(scheme: str, *, large_uploads: bool = False) -> dict[str, str]:
    """Return obstore's connection settings. Variables such as AWS_TIMEOUT take precedence.

    obstore cannot tell a stall from the time spent sending a request, so a client for
    ``large_uploads`` does not detect stalls.
    """
    options = {"timeout": REQUEST_TIMEOUT}
    if not large_uploads:
        options["read_timeout"] = STALL_TIMEOUT

    if prefix := OBJECT_STORES.get(scheme):
        for name in CONNECTION_SETTINGS:
            if value := os.environ.get(f"{prefix}_{name.upper()}"):
                options[name] = value
    return options


def filesystem(url: str, *, large_uploads: bool = False) -> tuple[FileSystem, str]:
    """Convert a URL to (fsspec file system, path). Raises StorageError on failure."""
    scheme, _, _ = url.partition("://")
    with translate_errors(url):
        if is_link(url):
            raise ValueError(
                "A web server cannot be listed or written to. Use the URL of a single input file, "
                "or an object store."
            )
        if any(name in url for name in S3):
            require_s3_credentials()

        _register()
        if scheme not in UNCHAINED:
            system, path = import_module("fsspec.core").url_to_fs(url)
            return system, path

        # Do the work of `url_to_fs`, which would split the URL at any "::" in a file name.
        system_class = import_module("fsspec").get_filesystem_class(scheme)
        options = system_class._get_kwargs_from_urls(url)
        if scheme in OBJECT_STORES:
            options["client_options"] = client_options(scheme, large_uploads=large_uploads)
        return system_class(**options), system_class._strip_protocol(url)


def require_s3_credentials() -> None:
    """Raise ValueError unless the environment says how to authenticate to S3."""
    is_configured = any(all(map(os.environ.get, names)) for names in S3_CREDENTIALS)
    if not is_configured and not is_anonymous():
        raise ValueError(NO_S3_CREDENTIALS)


def source(url: str) -> tuple[FileSource, str]:
    """Like `filesystem`, but for reading a single file."""
    return (_Web(), url) if is_link(url) else filesystem(url)


class _Web:
    """Fetches HTTP URLs exactly as given.

    This is needed because fsspec drops query strings and escapes "%" a second time.
    """

    @staticmethod
    @lru_cache(4)  # each client holds a connection open
    def _client(url: str) -> HTTPStore:
        # obstore rejects http:// by default, but here the user asked for it.
        options = {**client_options("http"), "allow_http": True}
        client: HTTPStore = import_module("obstore.store").HTTPStore.from_url(
            url, client_options=options, retry_config={"max_retries": 3}
        )
        return client

    def info(self, url: str) -> FileInfo:
        client = self._client(url)
        # A URL signed for GET cannot be used with HEAD, so send a GET and ignore the body.
        metadata = client.get("").meta if "?" in url else client.head("")
        return {
            "name": url,
            "type": "file",
            "size": metadata["size"],
            "e_tag": metadata["e_tag"],
            "last_modified": metadata["last_modified"],
        }

    def cat_file(self, url: str, start: int, end: int) -> bytes:
        return bytes(self._client(url).get_range("", start=start, end=end))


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
        is_client_failure = isinstance(error, Exception) or type(error).__name__ == "PanicException"
        if not is_client_failure:
            raise
        # Suppress the original exception, because its traceback would reveal the full URL.
        raise StorageError(f"{printable(url)}: {_explain(error, url, action)}") from None


def _explain(error: BaseException, url: str, action: str) -> str:
    """Return a short message for a storage client's exception."""
    text = without_passwords(_one_line(error))
    for pattern, message in KNOWN_FAILURES.items():
        if re.search(pattern, text):
            return message
    if isinstance(error, FileNotFoundError):
        return "No such file."
    if explanation := _explain_response(text, url, action):
        return explanation

    if without_secret(url) != url:
        text = re.sub(r"\?\S+", "", text)  # the secret is in the query string
    if REJECTED_KEY.search(text):
        _, _, details = text.partition(": ")
        return f"{sentence(printable(details))} {KEY_RULE} Use another name."
    if failure := FAILED_REQUEST.search(text):
        server, cause = failure.groups()
        return f"The request to {server} failed ({cause}). Check that it is reachable."
    return text


def _one_line(error: BaseException) -> str:
    """Return an exception's message on one line, without the details that obstore appends."""
    message, _, _ = str(error).partition("Debug source")
    return " ".join(message.split()) or type(error).__name__


def _explain_response(text: str, url: str, action: str) -> str:
    """Summarize the HTTP response in a client's error message, or return "" if there is none."""
    status_line = re.search(r"status code: (?P<number>\d+)(?P<phrase>[\w ]*)", text)
    if not status_line:
        return ""

    response = status_line["number"] + status_line["phrase"]
    # Show only the body's error code, because the rest may echo the signature.
    if code := re.search(r"<Code>(\w+)</Code>", text):
        response += f" ({code[1]})"

    remedy = _remedy(int(status_line["number"]), text, url, action)
    return f"The server responded with {response}. {remedy}"


def _remedy(status: int, text: str, url: str, action: str) -> str:
    """Suggest what to do about an HTTP error status. ``text`` is the client's error message."""
    if status >= FIRST_SERVER_ERROR or status == TOO_MANY_REQUESTS:
        return "Try again later."
    if is_link(url):
        return "Check that the URL is complete and has not expired."
    if status in (UNAUTHORIZED, FORBIDDEN):
        if url.startswith(S3) and is_anonymous():
            return f"Anonymous users cannot {action} it. Unset AWS_SKIP_SIGNATURE and use keys."
        return f"Check that your credentials are valid and allow you to {action} this path."

    if message := re.search("<Message>(.{1,200}?)</Message>", text):
        return sentence(message[1])
    return "Check your credentials, region and endpoint."
