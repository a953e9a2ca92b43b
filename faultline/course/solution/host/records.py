"""The files through which the controller, the drivers and the workers share a job.

The controller writes the plan in a directory that the others can only read. Each driver keeps a
journal, so that it can continue the job after it is killed or gets new code.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, NamedTuple
from zlib import crc32

PLAN = "plan.json"
#: The presence of this file tells the drivers to stop adding files.
END = "end"
#: Every process that runs a job shares a lock on this file, so the controller can wait for them all
#: to die.
RUNNING = "running.lock"
#: No input file is added while the controller has locked this file.
HOLD = "hold.lock"
#: Workers that have a file share a lock on this file, which is kept with their notes.
BUSY = "busy.lock"

Kind = Literal["job", "sample", "stream"]
#: The steps of a job, in order: the driver has connected, has queued the first files, has let the
#: workers begin, has stopped adding files ("sent"), and has seen the workers finish. While it is
#: "adding" a file, that file may be counted although it is not among the journal's entries yet.
Milestone = Literal["connected", "queued", "began", "adding", "sent", "finished"]
#: Besides milestones, a journal records a file's stream entry, the numbers of the files that are
#: done, the version of the code, and that a finished job has work again.
Event = Milestone | Literal["added", "done", "version", "reopened"]


class File(NamedTuple):
    """An input file, which is due ``seconds`` after the job begins.

    ``word`` occurs ``times`` times in this file and in no other, so its count shows how often a
    replica has counted the file. If there is no such word, ``times`` is 0.
    """

    path: str
    seconds: float
    word: str
    times: int
    checksum: int


class Plan(NamedTuple):
    """A job. ``files`` and ``workers`` are grouped by the host whose driver they belong to."""

    name: str
    kind: Kind
    created: float
    pattern: str
    seconds: float
    workers: dict[str, list[str]]
    files: dict[str, list[File]]


def read_plan(folder: Path, drivers: Iterable[str]) -> Plan | None:
    """Return the current job, unless it was planned for drivers on other hosts."""
    try:
        plan = Plan(*json.loads((folder / PLAN).read_bytes()))
    except FileNotFoundError:
        return None

    if plan.files.keys() != set(drivers):
        return None
    files = {origin: [File(*fields) for fields in rows] for origin, rows in plan.files.items()}
    return plan._replace(files=files)


def checksum(counts: Mapping[str, int]) -> int:
    """Return a checksum of word counts. Adding up counts also adds up their checksums."""
    # The space gives the empty word a checksum other than zero.
    return sum(crc32(f" {word}".encode(errors="replace")) * count for word, count in counts.items())


class Journal:
    """What has happened to one driver's files. Call `read` to bring the attributes up to date."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._bytes_read = 0
        #: The stream entry of each file that was added.
        self.entries: list[str] = []
        #: When each file was acknowledged, by its number.
        self.done: dict[int, float] = {}
        #: When each `Milestone` was reached, and when the job was last seen to `move`.
        self.times: dict[str, float] = {}
        #: The checksum of each version of the solution that has run during the job.
        self.versions: set[str] = set()
        self.read()

    def has(self, milestone: Milestone) -> bool:
        return milestone in self.times

    @property
    def is_drained(self) -> bool:
        """Whether every file that was added has been acknowledged."""
        return len(self.done) == len(self.entries)

    def add(self, event: Event, value: str | list[int] | None = None) -> None:
        with self._path.open("a") as file:
            file.write(json.dumps([event, time.time(), value]) + "\n")

    def read(self) -> Journal:
        """Apply the events that have been added since the last call, and return this journal."""
        with suppress(FileNotFoundError), self._path.open("rb") as file:
            file.seek(self._bytes_read)
            for line in file:
                if not line.endswith(b"\n"):  # the driver is still writing it
                    break
                self._bytes_read += len(line)
                self._apply(*json.loads(line))
        return self

    def _apply(self, event: Event, at: float, value: Any) -> None:
        if event == "added":
            if self.is_drained:  # nothing could move until now
                self.times["move"] = at
            self.entries.append(value)
            self.times.pop("adding", None)
        elif event == "done":
            self.done |= dict.fromkeys(value, at)
            self.times["move"] = at
        elif event == "version":
            self.versions.add(value)
        elif event == "reopened":
            self.times["move"] = at
            del self.times["finished"]
        else:
            self.times[event] = at
