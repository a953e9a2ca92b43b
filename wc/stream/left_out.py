"""The files of a watched folder that a stream does not count, with the reasons.

A line is appended for each change, so the list survives the driver. A file leaves the list when it
is counted after all.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import Any

from wc.core.files import json_lines
from wc.core.files.printable import printable

log = logging.getLogger(__name__)

#: In the job's folder: lines [path, reason]; the reason is "" once the file counts.
NAME = "left_out.jsonl"

TEMPORARY = (".tmp", ".part", ".crdownload", ".swp", "~")
#: vim creates and deletes a file of this name, to see if it may.
VIM_TEST = "4913"


def is_temporary(name: str) -> bool:
    """Return True if a stream ignores files of this name."""
    return name.startswith(".") or name.endswith(TEMPORARY) or name == VIM_TEST


def ignored(folder: str, since: float) -> list[str]:
    """Return the files of a folder that a stream ignores: temporary ones, and those older than
    ``since``, in seconds since the epoch."""
    with os.scandir(folder) as entries:
        return [
            entry.path
            for entry in entries
            if is_temporary(entry.name) or entry.stat(follow_symlinks=False).st_ctime <= since
        ]


def read(job: Path) -> dict[str, str]:
    """Return {path: reason} of the files that the stream in the folder ``job`` has left out."""
    reasons: dict[str, str] = dict(json_lines.read(job / NAME))
    return {path: reason for path, reason in reasons.items() if reason}


def as_dead(job: Path, host: str) -> dict[str, Any]:
    """Return the list in the form of dead splits, which all summaries show: {HOST/FOLDER/FILE:
    error}."""
    return {
        f"{host}/{printable('/'.join(path.split('/')[-2:]))}": {"error": reason, "path": path}
        for path, reason in read(job).items()
    }


def clear(job: Path) -> None:
    """Empty the list, once an update has counted all files of the folder."""
    (job / NAME).unlink(missing_ok=True)


class LeftOut:
    """The list of one stream, whose folder is ``job``."""

    def __init__(self, job: Path) -> None:
        self._job = job
        self._reasons = read(job)

    def __contains__(self, path: str) -> bool:
        return path in self._reasons

    def note(self, path: str, reason: str) -> None:
        """Record why a file is left out; "" if it is not. Raises OSError."""
        if self._reasons.get(path, "") == reason:
            return
        json_lines.append(self._job / NAME, [[path, reason]])
        if reason:
            log.warning("not counted: %s", reason)
            self._reasons[path] = reason
        else:
            del self._reasons[path]
