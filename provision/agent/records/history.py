"""The history of faults on this host, for the timelines of runs.

`<data>/run/faults.history` belongs to root alone. A fault has a line when it begins and one when it
ends, each with all its fields. The file is not flushed to disk, and errors in writing it are
ignored. `exits.history` beside it has a line for each exit that no fault caused (reaper.py).
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

#: Size in bytes from which the file replaces the earlier one, whose lines are lost.
LARGEST = 1 << 18


def add(records: Path, fault: dict[str, Any]) -> None:
    """Note that a fault began or ended; `records` is the folder of those in force.

    `fault` is {"id", "fault", "target", "text", "began", "ended"}, with times in seconds since the
    epoch, and None as the end of one in force. One that is over at once ends when it begins.
    """
    _append(*_files(records), fault)


def add_exit(records: Path, exit_: dict[str, Any]) -> None:
    """Note that a program has ended by itself: {"process", "at", "text"}."""
    _append(*_files(records, "exits"), exit_)


def _append(path: Path, earlier: Path, entry: dict[str, Any]) -> None:
    with suppress(OSError):
        if path.exists() and path.stat().st_size >= LARGEST:
            path.replace(earlier)
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        try:
            os.write(file, json.dumps(entry).encode() + b"\n")
        finally:
            os.close(file)


def add_moment(records: Path, fault: str, target: str, text: str, time: float) -> None:
    """Note a fault that was over at once."""
    names = {"id": f"{fault}-{target}-{time:.6f}", "fault": fault, "target": target, "text": text}
    add(records, names | {"began": time, "ended": time})


def read(records: Path) -> str:
    """Return the lines of both files, oldest first."""
    text = ""
    for file in reversed(_files(records)):
        with suppress(FileNotFoundError):
            text += file.read_text()
    return text


def since(lines: str, start: float) -> list[dict[str, Any]]:
    """Parse lines, and return the faults that were in force at that time or later.

    They are as for `add`, in the order of their begin.
    """
    faults: dict[str, dict[str, Any]] = {}
    for line in lines.splitlines():
        with suppress(ValueError):  # a full disk may have cut the line short
            fault = json.loads(line)
            first = faults.get(fault["id"], fault)  # its line has the time from which it was broken
            faults[fault["id"]] = fault | {"began": first["began"]}
    in_force = [
        fault for fault in faults.values() if fault["ended"] is None or fault["ended"] >= start
    ]
    return sorted(in_force, key=lambda fault: float(fault["began"]))


def _files(records: Path, name: str = "faults") -> tuple[Path, Path]:
    """Return the paths of the current file, and of the earlier one."""
    return records.with_name(f"{name}.history"), records.with_name(f"{name}.history.1")
