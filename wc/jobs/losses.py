"""Splits that a job lost with a Redis: how many were recounted, and how many copied.

Each process that notices a loss writes a file of its own in the job's folder, so the numbers
outlive the process and every Redis. They inform people alone; no program decides by them. A loss
that was repaired before a process noticed it is missing.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from wc.core.files import atomic_file

#: Prefix of the files' names, before the process' name.
_LOSSES = "losses."
KINDS = ("recounted", "copied")


def add(folder: Path, process: str, *, recounted: int = 0, copied: int = 0) -> None:
    """Add to the losses that a process of this host has recorded. Without a folder of the job, or
    on a full disk, nothing is recorded."""
    if not recounted and not copied:
        return
    path = folder / f"{_LOSSES}{process}"
    before = _read(path)
    numbers = {
        "recounted": before["recounted"] + recounted,
        "copied": before["copied"] + copied,
    }
    with suppress(OSError):
        atomic_file.write(path, json.dumps(numbers), durable=False)


def total(folder: Path) -> dict[str, int]:
    """Return {"recounted", "copied"}, summed over the processes of this host."""
    recorded = [_read(path) for path in folder.glob(f"{_LOSSES}*") if path.suffix != ".part"]
    return {kind: sum(numbers[kind] for numbers in recorded) for kind in KINDS}


def _read(path: Path) -> dict[str, int]:
    """Read the losses of one process; zeros if a power cut has damaged the file."""
    try:
        numbers = json.loads(path.read_text())
        return {kind: int(numbers[kind]) for kind in KINDS}
    except (OSError, ValueError, KeyError, TypeError):
        return dict.fromkeys(KINDS, 0)
