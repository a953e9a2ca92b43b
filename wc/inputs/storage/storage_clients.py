"""Create the client for a URL. Wrap every call to a client in `translate_errors`."""

from __future__ import annotations

import atexit
import os
import threading
from functools import cache, lru_cache
from importlib import import_module
from typing import Any, cast

from wc.core.files.redaction import is_link
from wc.inputs.storage.storage_errors import translate_errors

#: obstore limits a whole request to 30 s by default, which is too short for a few megabytes on a
#: slow link. A request may take REQUEST_TIMEOUT instead, unless its response stalls.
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
