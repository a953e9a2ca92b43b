"""Pause real processes at hold points (wc/hold_points.py)."""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from wc import hold_points
from wc.worker import crash_points

POINTS = (*crash_points.NAMES, *hold_points.NAMES)
#: How long to wait for a process to reach a hold point. The limit allows for a busy machine.
SECONDS = 120.0


@dataclass
class Hold:
    """An active hold point on one host, at which processes pause."""

    file: Path

    @property
    def pids(self) -> list[int]:
        """The processes that have reached the point, in order of arrival."""
        return list(dict.fromkeys(map(int, self.file.read_text().split())))

    def wait(self, processes: int = 1) -> list[int]:
        """Wait until the given number of processes have reached the point. Return their PIDs."""
        deadline = time.monotonic() + SECONDS
        while len(pids := self.pids) < processes:
            assert time.monotonic() < deadline, f"{len(pids)} of {processes} reached {self.file}"
            time.sleep(0.02)
        return pids


@contextmanager
def hold(folder: Path, point: str) -> Iterator[Hold]:
    """Pause processes at a hold point until the block ends. ``folder`` is the host's directory.

    Only the thread that reaches the point waits, so a worker keeps renewing its leases. To freeze
    the whole process, send it SIGSTOP once it has arrived.
    """
    assert point in POINTS, f"Unknown hold point {point!r}. Choose from {', '.join(POINTS)}."
    path = hold_points.path(folder / "jobs", point)
    path.parent.mkdir(exist_ok=True)
    with path.open("xb") as file:
        try:
            owner = (folder / "jobs").stat()  # the hosts' programs run as another user
            for created in (path.parent, path):
                os.chown(created, owner.st_uid, owner.st_gid)
            fcntl.flock(file, fcntl.LOCK_EX)
            yield Hold(path)
        finally:
            path.unlink(missing_ok=True)
            fcntl.flock(file, fcntl.LOCK_UN)
