"""The history of faults on this host, for the timelines of runs.

Only root can read `<data>/run/faults.history`. A fault gets a line before it is injected, one when
it has taken effect, and one when it ends. The file is not flushed to disk, and errors in writing it
are ignored. `exits.history` beside it has a line for each exit that no fault caused (reaper.py).
"""

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

#: Size in bytes from which the file replaces the earlier one, whose lines are lost.
LARGEST = 1 << 18


def add(records: Path, entry: dict[str, Any], name: str = "faults") -> None:
    """Append an entry to a history. `records` is the folder of the active faults.

    A fault is {"id", "fault", "target", "text", "began", "ended"}, in seconds since the epoch, with
    None as the end while it is active. A "stage" marks one that is "pending" or was "refused".
    An entry of "exits" is {"process", "at", "text"}.
    """
    path, earlier = _files(records, name)
    with suppress(OSError):
        if path.exists() and path.stat().st_size >= LARGEST:
            path.replace(earlier)
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        try:
            os.write(file, json.dumps(entry).encode() + b"\n")
        finally:
            os.close(file)


def read(records: Path, name: str = "faults") -> str:
    """Return the lines of both files, oldest first."""
    text = ""
    for file in reversed(_files(records, name)):
        with suppress(FileNotFoundError):
            text += file.read_text()
    return text


def since(lines: str, start: float) -> list[dict[str, Any]]:
    """Parse lines, and return the faults that were active at that time or later.

    They are as for `add`, in the order in which they began.
    """
    faults: dict[str, dict[str, Any]] = {}
    for fault in parse(lines):
        earlier = faults.get(fault["id"], fault)
        # The line after a pending one has the time from which the target was broken.
        faults[fault["id"]] = fault | {"began": (fault if "stage" in earlier else earlier)["began"]}
    active = [
        fault
        for fault in faults.values()
        if fault.pop("stage", "") != "refused" and (fault["ended"] or start) >= start
    ]
    return sorted(active, key=lambda fault: float(fault["began"]))


def parse(lines: str) -> Iterator[dict[str, Any]]:
    for line in lines.splitlines():
        with suppress(ValueError):  # a full disk may have cut the line short
            yield json.loads(line)


def _files(records: Path, name: str) -> tuple[Path, Path]:
    """Return the paths of the current file, and of the earlier one."""
    return records.with_name(f"{name}.history"), records.with_name(f"{name}.history.1")
