"""A full disk, and a record of what is flushed, for tests that have no disk of their own."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest


@contextmanager
def no_room(beyond: int = 0) -> Iterator[None]:
    """No file of this process grows beyond so many bytes: a write is cut short, the next fails."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (beyond, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def record_syncs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets the names that are flushed, and ``old -> new`` of renames."""
    seen: list[str] = []
    fsync, replace = os.fsync, Path.replace

    def recorded_fsync(descriptor: int) -> None:
        seen.append(Path(os.readlink(f"/proc/self/fd/{descriptor}")).name)
        fsync(descriptor)

    def recorded_replace(source: Path, target: Path) -> Path:
        replaced = replace(source, target)
        seen.append(f"{source.name} -> {target.name}")
        return replaced

    monkeypatch.setattr(os, "fsync", recorded_fsync)
    monkeypatch.setattr(os, "fdatasync", recorded_fsync)
    monkeypatch.setattr(Path, "replace", recorded_replace)
    return seen
