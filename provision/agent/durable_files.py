"""Write files so that they survive a power cut."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def opened(path: Path) -> Iterator[int]:
    """Yield a read-only file descriptor. Unlike `open`, this also works for directories."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync(path: Path) -> None:
    with opened(path) as descriptor:
        os.fsync(descriptor)


def replace(path: Path, text: str, *, durably: bool = True) -> None:
    """Replace a file atomically. The new file is readable only by its owner."""
    (new := path.with_name(f".{path.name}.new")).touch(0o600)
    new.write_text(text)
    if durably:
        sync(new)
    new.replace(path)
    if durably:
        sync(path.parent)  # the rename is only durable once the directory is synced
