"""Per-host logs of the splits that each process has copied, recounted or taken over for a job.

They are kept in the job directory, so they survive both process and Redis restarts, and are used
only for reporting. Losses are the splits that had to be recounted or copied after Redis lost data.
They do not include any that were repaired before a process noticed them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from faultline_common.files import checked_json
from wc import steady_clock
from wc.protocol.job_progress import RecentCopy, RepairTotal

#: A row is [seconds since the epoch, process, "copied" or "adopted", replica or origin, splits].
NAME = "repairs.jsonl"
#: A row is [seconds since the epoch, process, source, replica, splits]. The source is a replica, or
#: "" for this host's archive of compacted splits.
COPIES = "copies.jsonl"
#: Copies that are at most this many seconds apart belong to the same repair.
GAP_SECONDS = 5.0
#: How much of the end of the log to search for the latest repair.
LATEST_BYTES = 64 << 10

#: How many splits were copied, by (source, replica).
Copies = Mapping[tuple[str, str], int]
#: The prefix of the files that count losses. It is followed by the process name.
_LOSSES = "losses."
LOSS_KINDS = ("recounted", "copied")


def note_repair(folder: Path, process: str, copies: Copies) -> None:
    """Record how many splits a repair has copied from each source to each replica."""
    received: Counter[str] = Counter()
    for (source, replica), number in copies.items():
        received[replica] += number
        _note(folder / COPIES, process, source, replica, number)
    note_copied(folder, process, received)


def note_copied(folder: Path, process: str, splits: Mapping[str, int]) -> None:
    """Record how many splits a process has copied to each replica."""
    for replica, number in splits.items():
        if number:
            _note(folder / NAME, process, "copied", replica, number)


def note_adopted(folder: Path, origin: str) -> None:
    _note(folder / NAME, "driver", "adopted", origin, 0)


def _note(path: Path, *row: str | int) -> None:
    with suppress(OSError):  # the job directory is missing, or the disk is full
        jobs = path.parent.parent
        checked_json.append(path, [(steady_clock.now(jobs), *row)])


def totals(folder: Path) -> list[RepairTotal]:
    """Sum the number of splits in the repair log, grouped by process, action and replica."""
    sums: Counter[tuple[str, ...]] = Counter()
    for _time, process, action, replica, splits in checked_json.read_rows(folder / NAME):
        sums[process, action, replica] += splits

    return [
        RepairTotal(process=process, action=action, replica=replica, splits=splits)
        for (process, action, replica), splits in sums.items()
    ]


def latest_copies(folder: Path) -> list[RecentCopy]:
    """Return what the latest repair copied, grouped by process, source and replica.

    Each entry also says how many seconds ago that repair ended, because hosts' clocks may differ.
    """
    rows = checked_json.read_rows(folder / COPIES, last_bytes=LATEST_BYTES)
    sums: Counter[tuple[str, ...]] = Counter()
    ended = 0.0
    for copied_at, process, source, replica, splits in rows:
        if copied_at - ended > GAP_SECONDS:  # a new repair begins here
            sums.clear()
        sums[process, source, replica] += splits
        ended = copied_at

    age = round(max(0.0, steady_clock.now(folder.parent) - ended), 1)
    return [
        RecentCopy(process=process, source=source, replica=replica, splits=splits, seconds_ago=age)
        for (process, source, replica), splits in sums.items()
    ]


def note_losses(folder: Path, process: str, *, recounted: int = 0, copied: int = 0) -> None:
    """Add to the number of recounted and copied splits reported by ``process``.

    Does nothing if the job directory is missing or the disk is full.
    """
    if not recounted and not copied:
        return
    path = folder / f"{_LOSSES}{process}"
    numbers = _read_losses(path)
    numbers["recounted"] += recounted
    numbers["copied"] += copied
    with suppress(OSError):
        checked_json.write(path, numbers)


def total_losses(folder: Path) -> dict[str, int]:
    """Return the number of recounted and copied splits across all processes on this host."""
    losses = dict.fromkeys(LOSS_KINDS, 0)
    for path in folder.glob(f"{_LOSSES}*"):
        if path.suffix == ".part":  # a temporary file from `atomic_file.write`
            continue
        for kind, splits in _read_losses(path).items():
            losses[kind] += splits
    return losses


def _read_losses(path: Path) -> dict[str, int]:
    """Read one process's totals, or return zeros if the file is missing or corrupt."""
    try:
        numbers = checked_json.decode(path.read_bytes())
        return {kind: int(numbers[kind]) for kind in LOSS_KINDS}
    except (OSError, ValueError, KeyError, TypeError):
        return dict.fromkeys(LOSS_KINDS, 0)
