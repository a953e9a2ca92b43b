"""A log of the faults on this host, used to draw run timelines.

The log is `<data>/run/faults.history`, which only root can read. A fault is logged at three points:
before injection, after injection and after healing. The file is not synced to disk, and write
errors are ignored. Unexpected program exits are logged to `exits.history` in the same directory
(see reaper.py).
"""

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict

#: The size in bytes at which the log is rotated. Only one old file is kept.
LARGEST = 1 << 18
#: How many truncated files to name. A complete list could push other faults out of the log.
NAMED_FILES = 3


class Lost(TypedDict):
    """The number of files that a power cut truncated, and the largest losses in bytes by path."""

    files: int
    largest: dict[str, int]


class Vanished(TypedDict):
    """Why a fault disappeared before it was healed.

    `until` is the Unix time until which it was supposed to be active: its deadline, or the time at
    which someone asked to heal it.
    """

    reason: str
    until: float


def summarize_losses(shortened: dict[str, int]) -> Lost:
    largest = sorted(shortened.items(), key=lambda item: -item[1])[:NAMED_FILES]
    return Lost(files=len(shortened), largest=dict(largest))


def add(folder: str, entry: dict[str, Any], name: str = "faults") -> None:
    """Append an entry to a history log. `folder` is the host's data directory.

    A fault entry is {"id", "fault", "target", "text", "began", "ended"}. The times are Unix
    timestamps, and "ended" is None while the fault is active. An optional "stage" marks the fault
    as "pending" or "refused", and a completed power cut has "lost" (see `Lost`). If a fault has
    "vanished" (see `Vanished`), "ended" is when it was last seen in place. A healed partition has
    "packets", the number that it affected. An exit entry is {"process", "at", "text"}.
    """
    path, earlier = _files(folder, name)
    with suppress(OSError):
        if path.exists() and path.stat().st_size >= LARGEST:
            path.replace(earlier)
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        with open(file, "wb", buffering=0) as log:
            log.write(json.dumps(entry).encode() + b"\n")


def add_losses(folder: str, fault_id: str, shortened: dict[str, int]) -> None:
    """Log what a power cut lost. This works even if the fault has already expired."""
    for fault in since(read(folder), 0):
        if fault["id"] == fault_id:
            add(folder, fault | {"lost": summarize_losses(shortened)})


def read(folder: str, name: str = "faults") -> str:
    """Return the contents of the rotated log followed by the current log."""
    text = ""
    for file in reversed(_files(folder, name)):
        with suppress(FileNotFoundError):
            text += file.read_text()
    return text


def since(lines: str, start: float) -> list[dict[str, Any]]:
    """Parse a log and return the faults that should have been active at or after `start`.

    The oldest fault comes first. See `add` for the format of each fault.
    """
    faults: dict[str, dict[str, Any]] = {}
    for fault in parse(lines):
        earlier = faults.get(fault["id"], fault)
        if "lost" in earlier:
            fault.setdefault("lost", earlier["lost"])
        if "vanished" in earlier and "vanished" not in fault:  # its remains were cleaned up
            continue
        # The entry that follows a pending entry records when the fault actually took effect.
        faults[fault["id"]] = fault | {"began": (fault if "stage" in earlier else earlier)["began"]}
    active = [
        fault
        for fault in faults.values()
        if fault.pop("stage", "") != "refused" and intended_end(fault) >= start
    ]
    return sorted(active, key=lambda fault: float(fault["began"]))


def intended_end(fault: Mapping[str, Any]) -> float:
    """Return when a fault ended or, if it vanished, should have ended. An active one never does."""
    if "vanished" in fault:
        return float(fault["vanished"]["until"])
    return float("inf") if fault["ended"] is None else float(fault["ended"])


def parse(lines: str) -> Iterator[dict[str, Any]]:
    for line in lines.splitlines():
        with suppress(ValueError):  # a full disk may have cut the line short
            yield json.loads(line.rpartition("\0")[2])  # a hard reset can leave zeros


def _files(folder: str, name: str) -> tuple[Path, Path]:
    """Return the paths of the current log and the rotated log."""
    return Path(folder, "run", f"{name}.history"), Path(folder, "run", f"{name}.history.1")
