"""Tombstones, which record deleted jobs so that other hosts cannot resurrect them.

Tombstones are stored on disk and never expire, because a host can come back after an arbitrarily
long outage. Job names are never reused, because only the name distinguishes one job's splits from
another's. If a name were reused, a returning host or worker could bring back the old counts.
Replicas keep the same tombstones in `wc:deleted`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from pathlib import Path

from faultline_common.files import atomic_file
from faultline_common.files.file_locks import locked

#: Maps each deleted job's name to its origins, which are needed to find its Redis keys.
Tombstones = Mapping[str, Collection[str]]

NAME = ".deleted"


def read(jobs: Path) -> dict[str, list[str]]:
    """Read the tombstones from a host's jobs directory."""
    try:
        tombstones: dict[str, list[str]] = json.loads((jobs / NAME).read_text())
    except FileNotFoundError:
        return {}
    return tombstones


def add(jobs: Path, tombstones: Tombstones) -> None:
    """Durably add tombstones. It is safe to call this from several processes at once."""
    with locked(jobs / f"{NAME}.lock"):
        stored = read(jobs)
        merged = {name: sorted(origins) for name, origins in tombstones.items()} | stored
        if merged != stored:
            atomic_file.write(jobs / NAME, json.dumps(merged))
