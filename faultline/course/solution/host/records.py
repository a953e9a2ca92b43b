"""The files through which the controller, the drivers and the workers share a job.

The controller writes the plan in a directory that the others can only read. Each driver keeps a
journal, so that it can continue the job after it is killed or gets new code.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple
from zlib import crc32

#: The plan, and a file whose presence tells the drivers to stop adding files.
PLAN, END = "plan.json", "end"
#: Every process that runs a job shares a lock on RUNNING, so the controller can wait for them all
#: to die. No file is added while the controller has locked HOLD.
RUNNING, HOLD = "running.lock", "hold.lock"
#: Workers that have a file share a lock on this file, which is kept with their notes.
BUSY = "busy.lock"
Kind = Literal["job", "sample", "stream"]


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
    with suppress(FileNotFoundError):
        plan = Plan(*json.loads((folder / PLAN).read_bytes()))
        if plan.files.keys() == set(drivers):
            return plan._replace(files={h: [File(*f) for f in of] for h, of in plan.files.items()})
    return None


def checksum(counts: Mapping[str, int]) -> int:
    """Return a checksum of word counts. Adding up counts also adds up their checksums."""
    return sum(crc32(f" {word}".encode(errors="replace")) * n for word, n in counts.items())


@dataclass
class Journal:
    """What has happened to one driver's files. Call `read` to bring the attributes up to date."""

    path: Path

    def __post_init__(self) -> None:
        #: The stream entry of each file that was added, and when each file was acknowledged.
        self.entries: list[str] = []
        self.done: dict[int, float] = {}
        #: When the driver `connected`, `queued` the first files, `began` the job, last saw it
        #: `move`, stopped adding files (`sent`), and `finished`. While it is `adding` a file, that
        #: file may be counted although it is not in ``entries`` yet.
        self.times: dict[str, float] = {}
        #: The checksum of each version of the solution that has run during the job.
        self.versions: set[str] = set()
        self._position = 0
        self.read()

    def add(self, event: str, value: object = None) -> None:
        with self.path.open("a") as file:
            file.write(json.dumps([event, time.time(), value]) + "\n")

    def read(self) -> Journal:
        with suppress(FileNotFoundError), self.path.open("rb") as file:
            file.seek(self._position)
            text, end, _ = file.read().rpartition(b"\n")
            self._position += len(text + end)
            for event, at, value in map(json.loads, text.splitlines()):
                if event == "added":
                    if len(self.done) == len(self.entries):  # nothing could move until now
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
        return self
