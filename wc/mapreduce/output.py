"""Format and publish a job's output.

The output is a directory with one part file per reduce task and a _SUCCESS file that marks it as
complete. If the destination is a URL, the parts are uploaded first and _SUCCESS last.

Each line contains a key and a value separated by a tab. Tuples are flattened into one field per
item. Newlines in a field are escaped as \\n. Tabs in a key are escaped as \\t if a value follows.
"""

from __future__ import annotations

import errno
import hashlib
import os
import secrets
import shutil
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

from wc.core.files.atomic_file import replacing, sync_folder
from wc.core.files.printable import printable
from wc.inputs import storage

PART, SUCCESS = "part-{:05}", "_SUCCESS"


def line(key: Any, value: Any) -> bytes:
    row, tabs = "", 0  # Try a fast path for the most common types first.
    if type(key) is str and type(value) is int:
        row, tabs = f"{key}\t{value}", 1
    elif type(key) is str and type(value) is tuple and set(map(type, value)) == {str}:
        row, tabs = "\t".join((key, *value)), len(value)
    if row and row.count("\t") == tabs and "\n" not in row:
        return f"{row}\n".encode("utf-8", "surrogateescape")
    keys, values = fields(key), fields(value)
    text = b"\t".join((*keys, *values))
    if b"\n" in text or text.count(b"\t") >= len(keys) + len(values):
        if values:
            keys = tuple(field.replace(b"\t", rb"\t") for field in keys)
        text = b"\t".join((*keys, *values)).replace(b"\n", rb"\n")
    return text + b"\n"


def fields(value: Any) -> tuple[bytes, ...]:
    """Flatten a key or value into output fields. An empty tuple produces no fields."""
    if isinstance(value, str):
        return (value.encode("utf-8", "surrogateescape"),)
    if isinstance(value, tuple):
        return tuple(chain.from_iterable(map(fields, value))) if value else ()
    return (value if isinstance(value, bytes) else str(value).encode(),)


def require_available(output: str) -> None:
    """Raise OSError if the output already exists or its parent directory is not writable."""
    name = f"--output {printable(output)}"
    if storage.is_url(output):
        system, path = storage.filesystem(output)
        exists = bool(system.exists(path))
    else:
        exists = os.path.lexists(output)
    if exists:
        raise FileExistsError(f"{name} already exists. Remove it or choose a different path.")
    if not storage.is_url(output):
        folder = Path(output).absolute().parent
        try:
            folder.mkdir(parents=True, exist_ok=True)
            TemporaryDirectory(dir=folder.resolve()).cleanup()
        except OSError as error:
            raise OSError(
                f"Cannot create {name} in {printable(str(folder))}: {error.strerror}."
            ) from None


def publish(folder: Path, output: str) -> None:
    """Move or upload the finished parts in ``folder`` to ``output``. Raises OSError on failure."""
    if storage.is_url(output):
        system, name = storage.filesystem(output)
        for part in sorted(folder.glob(PART.format(0)[:-5] + "*")):
            system.put_file(str(part), f"{name}/{part.name}")
        system.pipe_file(f"{name}/{SUCCESS}", b"")
        return
    (folder / SUCCESS).touch()
    sync_folder(folder)
    try:
        folder.rename(output)
    except OSError as error:
        if error.errno != errno.EXDEV:  # EXDEV means the output is on another file system.
            raise
        _copy(folder, Path(output))
    sync_folder(Path(output).absolute().parent)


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
    if storage.is_url(output):
        system, name = storage.filesystem(output)
        files = {
            path.rpartition("/")[2]: f"{output}/{path.rpartition('/')[2]}"
            for path in system.ls(name, detail=False)
        }
    else:
        files = {path.name: str(path) for path in Path(output).iterdir()}
    digests = {}
    for name, path in sorted(files.items()):
        if name != SUCCESS:
            with storage.open_file(path) as file:
                digests[name] = hashlib.file_digest(
                    cast(Any, storage.buffered(file)), "sha256"
                ).hexdigest()
    return digests
