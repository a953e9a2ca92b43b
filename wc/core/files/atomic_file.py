"""Atomic replacement of a file: a reader, also after a power cut, finds the old one or the new one.

The content is written to a temporary file beside the target and renamed over it. A rename is atomic
for readers. It survives a power cut only if the content was on disk before, and the folder, which
holds the names, is on disk after it: both are fsynced.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO


@contextmanager
def replacing(path: Path, *, mode: int = 0o666, durable: bool = True) -> Iterator[BinaryIO]:
    """Yield a temporary file, to be written itself or by its name; at the end it becomes ``path``.

    If the block raises, ``path`` is unchanged and the temporary file is removed. ``mode``: the
    permissions of a new file. ``durable=False`` skips the fsyncs, for a file that may be lost.
    Raises OSError.
    """
    temporary = path.with_name(f"{path.name}.part")
    try:
        with open(temporary, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            yield file
            file.flush()
            if durable:
                os.fsync(file.fileno())
        rename(temporary, path, durable=durable)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def write(path: Path, content: str | bytes, *, durable: bool = True) -> None:
    """Replace ``path`` by a file with this content, text as UTF-8. Raises OSError."""
    with replacing(path, durable=durable) as file:
        file.write(content.encode() if isinstance(content, str) else content)


def rename(source: Path, target: Path, *, durable: bool = True) -> None:
    """Rename a file within its folder, replacing ``target``. Raises OSError."""
    source.replace(target)
    if durable:
        sync_folder(target.parent)


def make_folder(folder: Path) -> None:
    """Create a folder, if it is missing, so that it survives a power cut. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    sync_folder(folder.parent)


def sync_folder(folder: Path) -> None:
    """Fsync a folder, so that the names in it survive a power cut. Raises OSError."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
