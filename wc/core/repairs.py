"""A per-host log of the splits that each process has copied or taken over for a job.

The log is used only for reporting.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from wc.core.files import json_lines

#: A row is [seconds since the epoch, process, "copied" or "adopted", replica or origin, splits].
NAME = "repairs.jsonl"


def note_copied(folder: Path, process: str, splits: Mapping[str, int]) -> None:
    """Record how many splits a process has copied to each replica."""
    for replica, number in splits.items():
        if number:
            _note(folder, process, "copied", replica, number)


def note_adopted(folder: Path, origin: str) -> None:
    _note(folder, "driver", "adopted", origin, 0)


def _note(folder: Path, *row: str | int) -> None:
    with suppress(OSError):  # the job directory is missing, or the disk is full
        json_lines.append(folder / NAME, [(time.time(), *row)], durable=False)


def totals(folder: Path) -> list[dict[str, Any]]:
    """Sum the number of splits in the repair log, grouped by process, action and replica."""
    splits: Counter[tuple[str, ...]] = Counter()
    for _, *kind, number in json_lines.read(folder / NAME):
        splits[tuple(kind)] += number
    keys = ("process", "action", "replica", "splits")
    return [dict(zip(keys, (*kind, number), strict=True)) for kind, number in splits.items()]
