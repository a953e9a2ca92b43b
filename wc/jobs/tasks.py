"""Options for the jobs that run map and reduce tasks.

A map-reduce job runs as two ordinary jobs, one per phase. Each split represents a task, and stores
the task's statistics in place of word counts. The options are part of the job specification and are
the same on all hosts.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Literal

import msgspec


class Tasks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options for one phase of a map-reduce job.

    - ``app``, ``source``: the app's path (used in messages) and source code.
    - ``folder``: the intermediate directory, on a shared file system (wc/mapreduce/job.py).
    - ``output``: the output path or URL.
    - ``maps``: in the reduce phase, the name of the job that ran the map tasks.
    - ``most_bad``: how many bad records each map task may skip.
    - ``seconds``: the time limit for each task.
    """

    kind: Literal["map", "reduce"]
    app: str
    source: str
    arguments: dict[str, str]
    reader: str
    reduces: int
    folder: str
    output: str
    maps: str = ""
    most_bad: int = 0
    seconds: float = 600.0

    def remove_files(self) -> None:
        """Remove the intermediate files, and prevent running tasks from creating more."""
        folder = Path(self.folder)
        gone = folder.with_name(f"{folder.name}.deleted")
        with suppress(OSError):  # already removed, possibly by another host
            folder.rename(gone)
        shutil.rmtree(gone, ignore_errors=True)
