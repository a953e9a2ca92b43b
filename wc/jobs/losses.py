"""Track how many splits had to be recounted or copied after Redis lost data.

Each process writes its numbers to a separate file in the job directory, so they survive both
process and Redis restarts. The numbers are used only for reporting. They do not include losses that
were repaired before any process noticed them.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from wc.core.files import atomic_file

#: File name prefix, followed by the process name.
_LOSSES = "losses."
KINDS = ("recounted", "copied")


def add(folder: Path, process: str, *, recounted: int = 0, copied: int = 0) -> None:
    """Add to the number of recounted and copied splits reported by ``process``.

    Does nothing if the job directory is missing or the disk is full.
    """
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
    """Return the number of recounted and copied splits across all processes on this host."""
    recorded = [_read(path) for path in folder.glob(f"{_LOSSES}*") if path.suffix != ".part"]
    return {kind: sum(numbers[kind] for numbers in recorded) for kind in KINDS}


def _read(path: Path) -> dict[str, int]:
    """Read one process's totals, or return zeros if the file is missing or corrupt."""
    try:
        numbers = json.loads(path.read_text())
        return {kind: int(numbers[kind]) for kind in KINDS}
    except (OSError, ValueError, KeyError, TypeError):
        return dict.fromkeys(KINDS, 0)
