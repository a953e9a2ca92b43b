"""Check that a remote directory is writable, and upload files to it."""

from __future__ import annotations

import re
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from wc.inputs.storage.storage_clients import OBJECT_STORES, client_options, filesystem
from wc.inputs.storage.storage_errors import translate_errors

#: The file that tests write access. It remains only if a store accepts it but will not delete it.
PROBE = "_WRITE_TEST"
WRONG_CHECKSUM = {"Content-MD5": "AAAAAAAAAAAAAAAAAAAAAA=="}
#: Any usable link can send this many bytes before the request would count as stalled.
SMALL_BYTES = 16 << 10


def upload(content: Path | bytes, url: str) -> None:
    """Write a local file or bytes to a URL. Raises StorageError on failure."""
    size = content.stat().st_size if isinstance(content, Path) else len(content)
    system, path = filesystem(url, large_uploads=size > SMALL_BYTES)
    with translate_errors(url, "write to"):
        system.makedirs(path.rpartition("/")[0], exist_ok=True)
        if isinstance(content, Path):
            system.put_file(str(content), path)
        else:
            system.pipe_file(path, content)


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
