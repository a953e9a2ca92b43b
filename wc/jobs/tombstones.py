"""Tombstones on a host's disk: names of deleted jobs, which peers must not bring back.

A tombstone is never removed: a host may return after any time, and the name is the identity of the
job's dots. So a name is not used twice (docs/design.md). The replicas have the same tombstones in
`wc:deleted`.
"""

from __future__ import annotations

import fcntl
import json
from collections.abc import Collection, Mapping
from pathlib import Path

from wc.core.files import atomic_file

#: The name of a deleted job -> its origins, which are part of its Redis keys.
Tombstones = Mapping[str, Collection[str]]

NAME = ".deleted"


def read(jobs: Path) -> dict[str, list[str]]:
    """Read the tombstones of the host whose job folders are in ``jobs``."""
    try:
        tombstones: dict[str, list[str]] = json.loads((jobs / NAME).read_text())
    except FileNotFoundError:
        return {}
    return tombstones


def add(jobs: Path, tombstones: Tombstones) -> None:
    """Add tombstones. Durable, and safe while other processes add some."""
    with (jobs / f"{NAME}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stored = read(jobs)
        merged = {name: sorted(origins) for name, origins in tombstones.items()} | stored
        if merged != stored:
            atomic_file.write(jobs / NAME, json.dumps(merged))
