"""Write files so that they survive a power cut."""

import os
from pathlib import Path


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def replace(path: Path, text: str, *, durably: bool = True) -> None:
    """Replace a file atomically. Only its owner can read the new one."""
    (new := path.with_name(f".{path.name}.new")).touch(0o600)
    new.write_text(text)
    if durably:
        sync(new)
    new.replace(path)
    if durably:
        sync(path.parent)  # the new name is safe only once its folder is on disk
