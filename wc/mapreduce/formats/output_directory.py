"""Publish a job's output.

The output is a directory with one part file per reduce task and a _SUCCESS file that marks it as
complete, as well as a record of its contents (contents.py) and, for a word count, of its input
(counted_input.py).

If the destination is a URL, the parts are uploaded first and _SUCCESS last. An
interrupted upload can be repeated: parts that are already there are kept if they match ours, and
different output is never overwritten.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import secrets
import shutil
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from faultline_common.files.atomic_file import replacing, sync
from faultline_common.files.redaction import printable
from wc.inputs import listing, s3, storage
from wc.mapreduce.formats.contents import is_record
from wc.mapreduce.formats.counted_input import INPUT_RECORD

PART, SUCCESS = "part-{:05}", "_SUCCESS"
PART_NAME = re.compile(r"part-\d{5,}")
#: Temporary files that a job may have been unable to delete.
LEFTOVER = re.compile(f"{storage.PROBE}|_temporary-[0-9a-f]+")


def require_available(output: str) -> None:
    """Raise OSError if the output already exists or cannot be written."""
    name = f"--output {printable(output)}"
    try:
        if _is_taken(output) if storage.is_url(output) else os.path.lexists(output):
            raise FileExistsError(f"{name} already exists. Remove it or choose a different path.")
        if storage.is_url(output):
            storage.require_writable(output)
            return
    except storage.StorageError as error:  # its message starts with the URL
        raise storage.StorageError(f"Cannot use --output {error}") from None
    folder = Path(output).absolute().parent
    try:
        folder.mkdir(parents=True, exist_ok=True)
        TemporaryDirectory(dir=folder.resolve()).cleanup()
    except OSError as error:
        raise OSError(
            f"Cannot create {name} in {printable(str(folder))}: {error.strerror}."
        ) from None


def _is_taken(url: str) -> bool:
    """Return True if the URL holds anything other than the parts of an interrupted upload."""
    if names := _remote_names(url):
        return not all(PART_NAME.fullmatch(name) or _is_about_parts(name) for name in names)
    system, path = storage.filesystem(url)
    # Reading may be forbidden. That is safe, because we never write to this exact path.
    with suppress(storage.StorageError), storage.translate_errors(url):
        return "/" in path and bool(system.info(path)["type"] == "file")
    return False


def _is_about_parts(name: str) -> bool:
    return is_record(name) or name == INPUT_RECORD


def _remote_names(url: str) -> set[str]:
    return {name for name in listing.names(url) if not LEFTOVER.fullmatch(name)}


def publish(folder: Path, output: str) -> None:
    """Move or upload the finished parts in ``folder`` to ``output``. Raises OSError on failure."""
    if storage.is_url(output):
        _upload(folder, output.rstrip("/"))
        return
    (folder / SUCCESS).touch()
    sync(folder)
    try:
        folder.rename(output)
    except OSError as error:
        if error.errno != errno.EXDEV:  # EXDEV means the output is on another file system.
            raise
        _copy(folder, Path(output))
    sync(Path(output).absolute().parent)


def _upload(folder: Path, url: str) -> None:
    parts = {part.name: part for part in sorted(folder.iterdir()) if PART_NAME.match(part.name)}
    existing = _remote_names(url)
    for name in sorted(filter(PART_NAME.fullmatch, existing)):
        if name not in parts or not _starts_with(parts[name], f"{url}/{name}"):
            raise _conflict(url, name)
        if storage.status(f"{url}/{name}").size == parts[name].stat().st_size:
            del parts[name]
    records = {path.name for path in folder.iterdir() if _is_about_parts(path.name)}
    for name in sorted(set(filter(_is_about_parts, existing)) - records):
        raise _conflict(url, name)
    if parts and SUCCESS in existing:
        raise _conflict(url, SUCCESS)
    for name, part in parts.items():
        try:
            storage.upload(part, f"{url}/{name}")
        finally:  # Even if this attempt succeeds, an earlier one may have been killed.
            if part.stat().st_size > storage.CHUNK_BYTES:
                s3.abort_uploads(f"{url}/{name}")
    for name in records:
        storage.upload((folder / name).read_bytes(), f"{url}/{name}")
    storage.upload(b"", f"{url}/{SUCCESS}")


def _starts_with(part: Path, url: str) -> bool:
    """Return True if the URL holds this part, or its beginning (HDFS keeps partial uploads)."""
    with part.open("rb") as local, storage.open_file(url) as remote:
        blocks = iter(lambda: remote.read(1 << 20), b"")
        return all(block == local.read(len(block)) for block in blocks)


def _conflict(url: str, name: str) -> FileExistsError:
    return FileExistsError(
        f"{printable(url)} already exists, and its {name} is from a different job. Remove the "
        "directory or choose a different path."
    )


def _copy(folder: Path, output: Path) -> None:
    """Atomically copy a flat directory to ``output``. Raises OSError on failure."""
    unfinished = output.with_name(f".{output.name}.{secrets.token_hex(4)}")
    unfinished.mkdir()
    try:
        for part in folder.iterdir():
            with part.open("rb") as source, replacing(unfinished / part.name) as target:
                shutil.copyfileobj(source, target, 1 << 20)
        unfinished.rename(output)
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)
        raise


def digests(output: str) -> dict[str, str]:
    """Return the SHA-256 hash of each part file, keyed by name. Raises OSError on failure."""
    names = _remote_names(output) if storage.is_url(output) else os.listdir(output)
    if not names and storage.is_url(output):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), output)
    digests = {}
    for name in sorted(names):
        if name != SUCCESS and not is_record(name):
            with storage.open_file(f"{output.rstrip('/')}/{name}") as file:
                digests[name] = hashlib.file_digest(storage.buffered(file), "sha256").hexdigest()
    return digests
